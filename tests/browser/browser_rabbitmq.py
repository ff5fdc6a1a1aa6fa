"""An operator's questions, for a Celery app on RabbitMQ with no job store.

One worker is ours and the other is real Celery's, as in the middle of a swap.
"""

import os
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.browser.steps import press
from tests.shim.conftest import Program

from celery import Celery

PROJECT = """
import pathlib, time
from celery import Celery

app = Celery("shop", broker={url!r})

@app.task(name="shop.charge")
def charge(order):
    raise ValueError(f"<script>alert({{order}})</script> was declined")

@app.task(name="shop.report")
def report():
    time.sleep(0.2)

@app.task(name="shop.export")
def export():
    while not pathlib.Path("go").exists():
        time.sleep(0.05)
"""


@pytest.fixture
def celery_app(rabbitmq_url, real_celery, tmp_path):
    with closing(Program(tmp_path)) as program, Celery(set_as_current=False) as app:
        app.conf.update(broker_url=rabbitmq_url, task_routes=([("*.mail", {"queue": "mail"})],))
        program.environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path)}
        program.write(PROJECT.format(url=rabbitmq_url))
        quiet = "--without-mingle", "--without-gossip", "-c", "2"
        program.ready_worker(*quiet, "-n", "new@shop", "-Q", "celery")
        program.ready_worker(*quiet, "-n", "old@shop", "-Q", "legacy", PYTHONPATH=str(real_celery))
        yield app
        (tmp_path / "go").touch()


def tile(page, label):
    return page.locator(".tile").filter(has_text=label).locator("strong")


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def test_the_questions_are_answered_from_events(celery_app, visit):
    page, send = visit(celery_app), celery_app.send_task
    expect(tile(page, "Workers")).to_have_text("2")
    expect(tile(page, "Failed")).to_have_text("0")
    export = send("shop.export", queue="legacy")
    send("shop.report")
    send("shop.mail")
    for order in range(6):
        send("shop.charge", [order], queue="legacy" if order % 2 else "celery")

    # Six tasks failed. Which queues are there?
    expect(tile(page, "Failed")).to_have_text("6")
    expect(tile(page, "Running")).to_have_text("1")
    expect(page.get_by_role("img", name="Throughput over time")).to_be_visible()
    expect(row(page, "legacy")).to_contain_text("Active")
    expect(row(page, "mail")).to_contain_text("No worker")

    # What happened overnight?
    page.get_by_role("link", name="24h").click()
    expect(page.locator("#content .notice")).to_contain_text("Earlier ones are unknown")
    expect(page.get_by_role("img", name="Failures per minute")).to_be_visible()

    # Which task is slow, or failing since when?
    page.goto("tasks?sort=p95")
    expect(page.locator("tbody tr").first).to_contain_text("shop.report")
    expect(row(page, "shop.charge").first).to_contain_text("100.0 %")
    expect(page.get_by_role("columnheader", name="First seen")).to_be_visible()
    row(page, "ValueError").get_by_role("link", name="Failed jobs").click()
    expect(row(page, "was declined")).to_have_count(6)

    # What did this job log? Events carry its traceback, and no log.
    row(page, "alert(5)").get_by_role("link").click()
    expect(page.locator("pre").last).to_contain_text("in charge")
    expect(page.get_by_text("needs a job store")).to_be_visible()
    expect(page.get_by_role("button", name="Replay")).to_have_count(0)

    # What is this worker doing?
    page.goto("workers")
    expect(row(page, "old@shop")).to_contain_text("1 / 2")
    expect(row(page, "new@shop")).to_contain_text("0 / 2")
    expect(row(page, export.id)).to_contain_text("running for")
    page.get_by_role("link", name="shop.export").click()
    expect(page.get_by_text("it has been running on old@shop")).to_be_visible()

    # The newest job is first, and can be revoked.
    later = send("shop.report", countdown=3600)
    page.goto("jobs")
    expect(page.locator("tbody tr").first).to_contain_text(later.id)
    row(page, later.id).get_by_role("link").click()
    press(page, "Revoke", "Asked the workers to revoke 1 job")
    expect(page.locator(".summary .badge")).to_have_text("Revoked")
