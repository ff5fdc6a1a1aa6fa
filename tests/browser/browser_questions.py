"""An operator's questions, answered in Chromium from the work of a live worker.

A native app runs on SQLite and PostgreSQL, and a Celery app on Redis.
"""

import re
import runpy
import sys
import time
from contextlib import closing, contextmanager, nullcontext

import pytest
from playwright.sync_api import expect
from tests.launcher import Process
from tests.waiting import PATIENCE

from taskmq.admin.history.figures import ErrorGroup, Figures
from taskmq.admin.history.writer import HistoryWriter

NATIVE = """
from taskmq import App, Config, current_task
app = App(Config(transport={url!r}, job_logs=True, heartbeat_interval=0.5))
def report(meta): current_task().progress("COPYING", meta)
"""
CELERY = """
from celery import Celery, current_task
app = Celery("shop", broker={url!r}, backend={url!r}, set_as_current=False)
app.conf.taskmq_job_logs = True
def report(meta): current_task.update_state(state="COPYING", meta=meta)
"""
TASKS = """
import logging, os, time

@app.task(name="shop.quick", {options})
def quick(): pass

@app.task(name="shop.slow", {options})
def slow(): time.sleep(0.3)

@app.task(name="shop.charge", {options})
def charge(order):
    logging.getLogger("shop").warning("charging <b>%s</b>", order)
    raise ValueError(f"card of {{order}} declined")

@app.task(name="shop.export", {options})
def export():
    report({{"done": 3, "total": 4}})
    logging.getLogger("shop").warning("three files copied")
    while not os.path.exists("finish"):
        time.sleep(0.05)
"""


class Site:
    """A program in a folder, loaded here for the dashboard and for sending jobs."""

    def __init__(self, folder, url):
        self.folder, self.is_celery = folder, url.startswith("redis")
        head, options = (CELERY, "shared=False") if self.is_celery else (NATIVE, "")
        (folder / "shop.py").write_text(head.format(url=url) + TASKS.format(options=options))
        self.app = runpy.run_path(str(folder / "shop.py"))["app"]
        self.engine = self.app._taskmq_engine() if self.is_celery else self.app

    def send(self, task, *args):
        return self.app.tasks[f"shop.{task}"].delay(*args).id

    def run(self, task, *args):
        """Wait until the job has ended, with any outcome."""
        result = self.app.tasks[f"shop.{task}"].delay(*args)
        with pytest.raises(Exception, match="declined") if task == "charge" else nullcontext():
            result.get(timeout=PATIENCE)
        return result.id

    @contextmanager
    def worker(self):
        command = "celery -A shop worker -c 2" if self.is_celery else "taskmq worker -A shop"
        process = Process([sys.executable, "-m", *command.split()], cwd=self.folder)
        try:
            yield
        finally:
            (self.folder / "finish").touch()
            with process:
                process.stop()


@pytest.fixture(params=["sqlite", "postgres", "redis"])
def site(request, tmp_path):
    is_file = request.param == "sqlite"
    url = f"sqlite:///{tmp_path}/j" if is_file else request.getfixturevalue(f"{request.param}_url")
    made = Site(tmp_path, url)
    with closing(made.app):
        yield made


def card(page, title):
    return page.locator(".card").filter(has=page.get_by_role("heading", name=title))


def test_what_happened_overnight_and_which_task_is_slow_or_failing(site, visit):
    with site.worker():  # No dashboard runs yet.
        for task in ("quick", "quick", "slow"):
            site.run(task)
        site.run("charge", "order-1")
    night, writer = int(time.time()) - 8 * 3600, HistoryWriter(site.engine.transport)
    errors = {"builtins.ValueError": ErrorGroup(40, night, night)}
    writer.add(night, "shop.charge", "night", Figures(failed=40, errors=errors))
    writer.flush(time.time())

    page = visit(site.app)
    page.get_by_role("link", name="24h").click()
    expect(card(page, "Succeeded per hour")).to_contain_text("3 in total")
    expect(card(page, "Failures per hour")).to_contain_text("41 in total")
    page.locator("rect").filter(has_text=": 40 failed").click()
    expect(card(page, "Failures per minute")).to_contain_text("40 in total")

    page.get_by_role("link", name="Tasks", exact=True).click()
    first = page.locator("tbody tr").first
    page.get_by_role("link", name="p95", exact=True).click()
    expect(first).to_contain_text("shop.slow")
    page.get_by_role("link", name="Failing").click()
    expect(first).to_contain_text(re.compile(r"shop\.charge.*100\.0 %", re.DOTALL))
    first.get_by_role("link", name="shop.charge").click()
    since = time.strftime("%b %d, %H:%M", time.gmtime(night))
    expect(card(page, "Errors").locator("tbody td")).to_contain_text(["ValueError", "41", since])


def test_what_a_worker_is_doing_and_what_its_job_logs(site, visit):
    with site.worker():
        job = site.send("export")
        page = visit(site.app)
        page.get_by_role("navigation").get_by_role("link", name="Workers").click()
        row = page.get_by_role("row").filter(has_text=job)
        expect(row).to_contain_text("running for")
        row.get_by_role("link", name="shop.export").click()
        expect(card(page, "Progress")).to_contain_text("COPYING")
        expect(card(page, "Progress")).to_contain_text('"done": 3')
        expect(page.locator("pre.log")).to_contain_text("three files copied")
        (site.folder / "finish").touch()
        expect(page.locator(".summary")).to_contain_text("Succeeded")
        expect(page.locator("pre.log")).to_contain_text("three files copied")


def test_a_new_error_is_first_and_is_found_by_its_argument(site, visit):
    with site.worker():
        for number in range(60):
            site.run("charge", f"order-{number}")
        newest = site.run("charge", "gift-card")
    page = visit(site.app)
    for path in ("jobs", "jobs?state=FAILED", "dead-letters"):
        page.goto(path)
        expect(page.locator("tbody tr").filter(has=page.locator("code")).first).to_contain_text(
            newest
        )
    page.goto("jobs")
    page.get_by_label("Task").fill("harg")
    page.get_by_label("Argument").fill("gift")
    page.get_by_role("button", name="Search").click()
    expect(page.locator("tbody tr")).to_have_count(1)
    page.get_by_role("link", name="shop.charge").click()
    expect(page.locator("pre.log")).to_contain_text("charging <b>gift-card</b>")
