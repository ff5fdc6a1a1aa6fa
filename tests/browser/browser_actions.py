"""What on-call does, in Chromium: on a native app, and on a Celery app with live workers."""

import re
import threading
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.browser.steps import press
from tests.shim.conftest import Program
from tests.waiting import PATIENCE, wait_for

from celery import Celery
from taskmq import App, Config, JobState
from taskmq.worker import Worker

PROJECT = """
import time
from celery import Celery

app = Celery("shop", broker={url!r})

@app.task(name="shop.export")
def export(seconds):
    time.sleep(seconds)
    return seconds
"""


def badge(page):
    return page.locator(".summary .badge")


def test_submit_run_again_act_on_all_matches_and_empty_a_queue(shop, visit):
    page = visit(shop.app, allow_submit=True)
    page.goto("jobs")
    page.get_by_role("link", name="Submit a job").click()
    page.get_by_label("Task").fill("send")
    press(page, "Submit", "do not fit send")
    page.get_by_label(re.compile("^args")).fill('["new@example.org"]')
    page.get_by_role("button", name="Submit").click()
    expect(badge(page)).to_have_text("Ready")
    press(page, "Revoke", "Revoked 1 job")
    revoked = page.url
    page.get_by_role("button", name="Run again").click()
    expect(page).not_to_have_url(revoked)
    expect(page.locator("pre").first).to_contain_text("new@example.org")

    spam = [shop.send.delay(f"spam{number}@example.org") for number in range(60)]
    page.goto("jobs?argument=spam")
    expect(page.locator("tbody tr").first).to_contain_text("'spam59@example.org'")
    press(page, "Revoke all", "Revoked 60 jobs")
    assert {job.state for job in spam} == {JobState.REVOKED}

    page.goto("queues")
    press(page, "Empty", "Revoked 2 jobs", row="email")
    assert shop.app.queue_length("email") == 0


def test_a_native_worker_is_stopped(tmp_path, visit):
    config = Config(transport=f"sqlite:///{tmp_path}/jobs.db", heartbeat_interval=0.2)
    with closing(App(config)) as app:
        worker = threading.Thread(target=Worker(app, name="w1").run, daemon=True)
        worker.start()
        wait_for(app.workers)
        page = visit(app)
        page.goto("workers")
        expect(page.get_by_role("button", name="Resize")).to_have_count(0)
        press(page, "Stop", "Asked w1 to stop")
        worker.join(PATIENCE)
        expect(page.get_by_text("No workers")).to_be_visible()


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_a_celery_task_is_terminated_and_its_worker_resized(broker, request, tmp_path, visit):
    url = request.getfixturevalue(f"{broker}_url")
    with closing(Program(tmp_path)) as program, Celery(broker=url, set_as_current=False) as app:
        program.environment.update(CELERY_BROKER_URL=url, XDG_STATE_HOME=str(tmp_path))
        program.write(PROJECT.format(url=url))
        worker = program.ready_worker("--without-mingle", "-E", "-c", "1", "-n", "w@shop")
        page = visit(app, allow_submit=True)
        wait_for(lambda: page.request.get("api/workers").json()["events"]["knows_jobs"])
        job = app.send_task("shop.export", [600])
        page.goto("workers")
        page.get_by_role("link", name="shop.export").click()
        press(page, "Terminate", "1 running job will be killed")
        expect(badge(page)).to_have_text("Revoked")

        job = app.send_task("shop.export", kwargs={"seconds": 0})
        page.goto("jobs?state=SUCCEEDED")
        page.get_by_role("row").filter(has_text=job.id).get_by_role("link").click()
        page.get_by_role("link", name="Run again…").click()
        expect(page.get_by_label("Task")).to_have_value("shop.export")
        page.get_by_role("button", name="Submit").click()
        expect(badge(page)).to_have_text("Succeeded")

        page.goto("workers")
        page.get_by_label("Slots of w@shop").fill("2")
        press(page, "Resize", "has agreed to use 2 slots")
        press(page, "Stop", "Told w@shop to stop")
        assert worker.exit_code() == 0
