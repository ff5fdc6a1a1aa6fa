"""Hurried clicks, stale pages and typing mistakes, in Chromium."""

import re
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.browser.steps import press
from tests.shim.conftest import Program
from tests.waiting import wait_for

from celery import Celery
from taskmq import App, Config, JobState, current_task
from taskmq.schedule import cron
from taskmq.worker import Worker
from taskmq.workflow import Workflow

LONG = "reports.nightly.recalculate_customer_lifetime_value_for_every_region"


@pytest.fixture(params=["redis", "postgres"])
def app(request):
    with closing(App(Config(transport=request.getfixturevalue(f"{request.param}_url")))) as made:
        for name in ("shop.sync_order", "shop.sync_order_refund"):
            made.task(name=name)(lambda order: 1 / order)
        made.task(name="shop.mail", queue="email")(lambda: None)

        @made.task(name="shop.refund")
        def refund():
            return [current_task().wait_for("approval", type=bool) for _ in range(2)]

        yield made


def work(app):
    Worker(app).run_until_idle()


def fail(app, *names):
    jobs = [app.tasks[f"shop.{name}"].delay(0) for name in names]
    work(app)
    return jobs


def dead_tasks(app):
    return [letter.task for letter in app.dead_letters.list()]


def refused(page, button, says, row=None):
    press(page, button, says, row)
    expect(page.locator("#toast")).to_have_class("error")


def questions_of(page):
    asked = []
    page.on("dialog", lambda dialog: asked.append(dialog.message))
    return asked


def test_a_page_says_when_it_is_not_updating(app, visit):
    page, (job,) = visit(app), fail(app, "sync_order")
    live = page.locator("#live")
    page.goto("jobs")
    page.keyboard.press("Tab")
    page.get_by_role("link", name="shop.sync_order").focus()
    app.tasks["shop.mail"].delay()
    expect(page.get_by_role("link", name="shop.mail")).to_be_visible()
    expect(page.get_by_role("link", name="shop.sync_order")).to_be_focused()
    page.get_by_label("Select all").check()
    expect(live).to_have_text("Paused while you select")

    page.goto(f"jobs/{job.id}")
    page.get_by_label("Queue").fill("x")
    expect(live).to_have_text("Paused while you edit")
    page.get_by_label("Queue").fill("default")
    expect(live).to_have_text("Live")
    app.dead_letters.replay(job.id)
    expect(page.locator(".summary .badge")).to_have_text("Ready")
    page.context.set_offline(True)
    expect(live).to_have_text("Not updating")
    page.context.set_offline(False)
    expect(live).to_have_text("Live")


@pytest.mark.parametrize("pause", [0, 250])
def test_a_double_click_replays_one_group(app, visit, pause):
    page, _ = visit(app), fail(app, "sync_order_refund", "sync_order")
    asked = questions_of(page)
    page.goto("dead-letters")
    box = wait_for(page.get_by_role("button", name="Replay group").first.bounding_box)
    for _ in range(2):
        page.mouse.click(box["x"] + 20, box["y"] + 10, delay=pause / 2)
    expect(page.locator("#toast")).to_contain_text("Replayed 1 dead letter")
    assert (len(asked), dead_tasks(app)) == (1, ["shop.sync_order_refund"])


def test_a_bulk_action_shows_and_takes_one_task(app, visit):
    page, _ = visit(app), fail(app, "sync_order", "sync_order", "sync_order_refund")
    asked = questions_of(page)
    page.goto("jobs?state=FAILED")
    page.get_by_label("Task").fill("sync_order")
    refused(page, "Delete all", "Press Search first")
    page.get_by_role("button", name="Search").click()
    group = page.get_by_role("group", name="Every match of shop.sync_order", exact=True)
    group.get_by_role("button", name="Delete all").click()
    expect(page.locator("#toast")).to_contain_text("Deleted 2 dead letters")
    assert "2 dead letters?\nFilter: state = FAILED, task = shop.sync_order." in asked[0]
    assert dead_tasks(app) == ["shop.sync_order_refund"]


def test_two_people_answer_the_first_of_two_waits(app, visit):
    job = app.tasks["shop.refund"].delay()
    work(app)
    ann, bob = visit(app), visit(app)
    for page, value in ((ann, '"yes"'), (bob, "true")):
        page.goto(f"jobs/{job.id}")
        page.get_by_label("Value (JSON)").fill(value)
    refused(ann, "Send signal", "the job waits for bool")
    ann.get_by_label("Value (JSON)").fill("true")
    press(ann, "Send signal", "Sent the signal")
    work(app)
    refused(bob, "Send signal", "has an answer already")
    bob.locator("#live").click()
    expect(bob.get_by_role("heading", name="Answer step 2")).to_be_visible()
    bob.get_by_label("Value (JSON)").fill("false")
    press(bob, "Send signal", "Sent the signal")
    work(app)
    assert job.get() == [True, False]


def test_a_mistaken_edit_is_refused_and_corrected(app, visit):
    page, (job,) = visit(app), fail(app, "sync_order")
    page.goto(f"jobs/{job.id}")
    args, queue = page.get_by_label(re.compile("^args")), page.get_by_label("Queue")
    args.fill("[]")
    refused(page, "Replay", "missing a required argument")
    args.fill("[2]")
    queue.fill("emial")
    refused(page, "Replay with changes", "did you mean 'email'")
    queue.fill("default")
    press(page, "Replay", "with your changes")
    work(app)
    assert job.get() == 0.5

    with App(Config(transport=app.config.transport)) as old:
        parked = app.result(old.task(name="shop.sync_order")(lambda id: None).delay(id=4).id)
    work(app)
    page.goto(f"jobs/{parked.id}")
    page.get_by_label(re.compile("^kwargs")).fill('{"order": 4}')
    press(page, "Run with changes", "parked job with your changes")
    work(app)
    assert parked.get() == 0.25


def test_empty_and_reschedule_say_what_they_do(app, visit):
    page, first = visit(app), app.tasks["shop.sync_order"].options(eta="1h").delay(1)
    mail, asked = app.tasks["shop.mail"].options(after=[first.id]).delay(), questions_of(page)
    page.goto(f"jobs/{first.id}")
    for eta, reason in (("2020-01-08 09:00", "ago"), ("20400108", "looks like a date")):
        page.get_by_label("New delay or time").fill(eta)
        refused(page, "Reschedule", reason)
    page.get_by_label("New delay or time").fill("2040-01-08 09:00:00 UTC")
    press(page, "Reschedule", "The job is due in")
    expect(page.locator("dl")).to_contain_text("2040-01-08 09:00:00 UTC")
    page.goto("queues")
    press(page, "Empty", "skips 1 dependent job", row="default")
    assert ("by queue: email (1)" in asked[0], mail.state) == (True, JobState.SKIPPED)


def test_failed_workflows_and_new_schedules_are_within_reach(app, visit):
    for name, order, size in (("broken", 0, 2), ("large", 1, 1200)):
        flow = Workflow(name)
        for _ in range(size):
            flow.add(app.tasks["shop.sync_order"], order)
        flow.submit()
        work(app)
    app.schedule(cron("shop.mail", "0 6 * * *", name="digest"))
    page = visit(app)
    page.goto("workflows")
    expect(page.locator("tbody tr")).to_have_count(2)
    page.get_by_role("link", name="With failures").click()
    expect(page.locator("tbody tr")).to_have_text([re.compile("broken")])
    page.goto("schedules")
    press(page, "Run now", "Enqueued a run", row="Not stored")
    expect(page.locator("td.wide a")).to_have_text(re.compile("just now|ago"))


@pytest.mark.parametrize("width", [1280, 375])
def test_every_button_is_on_the_screen(app, visit, crowded_pages, width):
    page, paths = visit(app, allow_submit=True), crowded_pages
    page.set_viewport_size({"width": width, "height": 800})
    for path in paths:
        page.goto(path)
        hidden = page.locator("main button:not([hidden])").evaluate_all(
            """all => all.filter((button) => {
                const box = button.getBoundingClientRect();
                return !box.width || box.left < 0 || box.right > innerWidth;
            }).map((button) => button.textContent)"""
        )
        overflow = page.evaluate("document.documentElement.scrollWidth - innerWidth")
        assert (path, hidden, overflow) == (path, [], 0)
    page.goto("queues")
    assert page.locator(".scroll").evaluate("table => table.scrollWidth - table.clientWidth") == 0


@pytest.fixture
def crowded_pages(app):
    """Fills every column of every table, and returns the pages."""
    task = app.task(name=LONG, queue=LONG, rate_limit="1000/s")(lambda order: 1 / order)
    dead, waiting = task.delay(0), app.tasks["shop.refund"].delay()
    app.call("unknown").submit()
    work(app)
    task.options(after=[task.options(eta="1h").delay(1).id]).delay(1)
    app.schedule(cron(LONG, "0 6 * * *", name=LONG, args=[1]))
    lists = ["queues", "workers", "limits", "schedules", "workflows", "dead-letters", "submit"]
    return ["./", *lists, "jobs?state=FAILED&task=rep", f"jobs/{dead.id}", f"jobs/{waiting.id}"]


PROJECT = """
from celery import Celery

app = Celery("shop", broker={url!r})
for name in ("shop.sync_order", "shop.sync_order_refund"):
    app.task(name=name)(lambda order: None)
"""


def test_a_celery_app_on_rabbitmq(rabbitmq_url, tmp_path, visit):
    with (
        closing(Program(tmp_path)) as program,
        Celery(broker=rabbitmq_url, set_as_current=False) as app,
    ):
        app.conf.beat_schedule = {"hourly": {"task": "shop.sync_order", "schedule": 3600}}
        app.conf.beat_schedule["hourly"]["options"] = {"queue": "spare"}
        program.environment.update(CELERY_BROKER_URL=rabbitmq_url, XDG_STATE_HOME=str(tmp_path))
        program.write(PROJECT.format(url=rabbitmq_url))
        worker = program.ready_worker("--without-mingle", "-E", "-c", "1", "-Q", "celery,spare")
        page = visit(app)
        asked = questions_of(page)
        wait_for(lambda: page.request.get("api/workers").json()["events"]["knows_jobs"])

        later = [
            app.send_task(f"shop.{x}", [1], countdown=3600)
            for x in ("sync_order_refund", "sync_order")
        ]
        page.goto("jobs?task=sync_order")
        expect(page.get_by_role("button", name="Revoke all")).to_have_count(2)
        page.get_by_role("button", name="Revoke all").first.dblclick()
        expect(page.locator("#toast")).to_contain_text("revoke 1 job")
        expect(page.get_by_role("row").filter(has_text="Revoked")).to_contain_text(later[1].id)
        assert len(asked) == 1

        page.goto("workers")
        press(page, "Stop", "to stop")
        worker.exit_code()
        page.goto("schedules")
        press(page, "Run now", "Enqueued a run")
        expect(page.locator("td.wide a")).to_have_text(re.compile("just now|ago"))
        page.goto("queues")
        press(page, "Empty", "Deleted 1 job from queue spare", row="spare")
        assert "It has 1 job now.\nIt can only be emptied as a whole" in asked[-1]
