"""Each page and action in Chromium, on SQLite and Redis."""

import re
from contextlib import closing

from playwright.sync_api import expect
from tests import services
from tests.browser.steps import press
from tests.engine.web.shop import MARKUP, make_shop

from taskmq import JobState
from taskmq.records import WorkerRecord
from taskmq.scheduler import Schedules
from taskmq.workflow import Workflow


def state(shop, job):
    return shop.app.transport.get([job])[0].state


def test_overview_workers_queues_and_schedules(shop, visit):
    page, now = visit(shop.app), shop.app._runtime.clock.now()
    times = {"started_at": now, "heartbeat_at": now, "heartbeat_interval": 60}
    record = WorkerRecord(id="w1", queues=("email",), pool="solo", concurrency=1, **times)
    shop.app.transport.register(record)
    shop.send.delay("c@example.org")
    expect(page.locator(".tile strong").first).to_have_text("2")
    expect(page.get_by_role("img", name="Queue depth over time")).to_be_visible()
    page.goto("workers")
    expect(page.get_by_role("row").filter(has_text="w1")).to_contain_text("Active")
    page.goto("queues")
    press(page, "Pause", "is paused", row="email")
    assert [pause.queue for pause in shop.app.paused()] == ["email"]
    press(page, "Resume", "is active", row="email")
    assert shop.app.paused() == []
    page.goto("schedules")
    press(page, "Pause", "is paused")
    assert not Schedules(shop.app).get("daily/report").entry.is_active
    press(page, "Resume", "is active")
    press(page, "Run now", "Enqueued a run")
    assert shop.app.transport.stats(["default"])[0].ready == 1


def test_jobs_and_dead_letters(shop, visit):
    page = visit(shop.app)
    page.goto("jobs")
    page.get_by_label("Task").fill("send")
    page.get_by_role("button", name="Search").click()
    expect(page.locator("tbody tr")).to_have_count(4)
    page.get_by_label(f"Select {shop.queued}").check()
    press(page, "Revoke selected", "Revoked 1 job")
    assert state(shop, shop.queued) is JobState.REVOKED
    page.goto(f"jobs/{shop.dead[0]}")
    expect(page.locator("p.failure")).to_contain_text(MARKUP)
    expect(page.locator("pre").first).to_contain_text(MARKUP)
    page.get_by_label(re.compile("^args")).fill("[")
    press(page, "Replay with changes", "args is not valid JSON")
    expect(page.get_by_label(re.compile("^args"))).to_have_value("[")
    page.get_by_label(re.compile("^args")).fill('["d@example.org"]')
    press(page, "Replay with changes", "with your changes")
    shop.work()
    assert shop.app.result(shop.dead[0]).get(timeout=10) == "d@example.org"
    page.goto("dead-letters")
    press(page, "Replay group", "Replayed 1", row="ValueError")
    shop.work()
    page.reload()
    page.get_by_label("Select all").check()
    press(page, "Replay selected", "Replayed 2")
    shop.work()
    page.reload()
    press(page, "Delete group", "Deleted 1", row="ValueError")
    press(page, "Delete all", "Deleted 1")
    assert list(shop.app.dead_letters.list()) == []


def test_workflows(shop, visit):
    page = visit(shop.app)
    page.goto("workflows")
    page.get_by_role("link", name="import").click()
    expect(page.locator(".node.failed")).to_contain_text("1 of 8 failed")
    press(page, "Retry all failed", "Retried 1")
    shop.work()
    page.reload()
    shop.broken = False
    press(page, "Retry from here", "Replayed 1")
    shop.work()
    expect(page.locator(".node.succeeded")).to_have_count(3)
    flow = Workflow("later")
    flow.add(shop.step)
    run = flow.submit()
    page.goto(f"workflows/{run.id}")
    press(page, "Pause", "is paused")
    press(page, "Resume", "is resumed")
    press(page, "Cancel", "Revoked 1")
    assert run.status().state == "REVOKED"


def test_missing_csrf_token_and_read_only_mode(shop, visit):
    page = visit(shop.app)
    page.get_by_role("button", name="Live").click()
    page.locator("[name=csrf]").evaluate_all("all => all.forEach(each => each.remove())")
    press(page, "Pause", "CSRF token is missing", row="email")
    assert shop.app.paused() == []
    page = visit(shop.app, read_only=True)
    for path in ("queues", "schedules", "dead-letters", f"jobs/{shop.dead[0]}"):
        page.goto(path)
        expect(page.get_by_text("Read-only")).to_be_visible()
        expect(page.locator("#content button")).to_have_count(0)


def test_a_store_that_goes_down_and_comes_back(visit, require_server):
    require_server(services.Redis.program)
    with services.Redis() as server, closing(make_shop(server.url).app) as app:
        page = visit(app)
        server.stop()
        expect(page.get_by_role("alert")).to_contain_text("The store is unavailable")
        assert page.reload().status == 503
        server.start()
        expect(page.get_by_role("heading", level=1)).to_have_text("Overview")
