"""The figures that an operator reads in an incident are true, with live Celery workers."""

import os
import re
from contextlib import closing

import pytest
from playwright.sync_api import expect
from tests.real_celery import CELERY_5_6, celery_folder
from tests.shim.conftest import Program

from celery import Celery

PROJECT = """
import pathlib, time
from celery import Celery

app = Celery("shop", broker={url!r})
app.conf.taskmq_dead_letter_bytes = "10K"

@app.task(name="shop.charge")
def charge():
    raise ValueError("declined")

@app.task(name="shop.mail", rate_limit="20/m")
def mail():
    pass

@app.task(name="shop.export")
def export():
    while not pathlib.Path("go").exists():
        time.sleep(0.05)
"""
ABOVE_ZERO = re.compile(r"^[1-9]")


class Shop:
    def __init__(self, app, program):
        self.app, self.program = app, program

    def start(self, name="new@shop", pool="threads", **environment):
        options = "--without-mingle", "--without-gossip", "-P", pool, "-c", "3", "-E"
        return self.program.ready_worker(*options, "-n", name, **environment)

    def send(self, task, count=1):
        return [self.app.send_task(f"shop.{task}", ignore_result=True).id for _ in range(count)]


@pytest.fixture
def make_shop(request, tmp_path, monkeypatch):
    monkeypatch.setattr("taskmq.web.sampler.REST_FACTOR", 0)  # else a busy machine samples rarely

    def made(broker):
        app.conf.broker_url = request.getfixturevalue(f"{broker}_url")
        program.write(PROJECT.format(url=app.conf.broker_url))
        request.addfinalizer(program.close)
        request.addfinalizer((tmp_path / "go").touch)
        return Shop(app, program)

    with closing(Program(tmp_path)) as program, Celery(set_as_current=False) as app:
        program.environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path)}
        yield made


def tile(page, label):
    return page.locator(".tile").filter(has_text=label).locator("strong")


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def failure_rate(page):
    return page.locator(".chart.failed header strong")


@pytest.mark.parametrize("broker", ["redis", "postgres", "rabbitmq"])
def test_failures_are_counted_while_dead_letters_are_deleted(make_shop, visit, broker):
    shop = make_shop(broker)
    shop.start()
    page = visit(shop.app)
    expect(failure_rate(page)).to_have_text("0")
    shop.send("charge", 30)
    expect(failure_rate(page)).to_have_text(ABOVE_ZERO)
    assert page.request.post("api/dead-letters/delete", data={"all": True}).ok
    page.reload()
    assert ABOVE_ZERO.match(failure_rate(page).inner_text())
    page.goto("tasks")
    expect(row(page, "shop.charge").first.get_by_role("cell").nth(1)).to_have_text("30")


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_real_celery_workers_are_counted_once_beside_ours(make_shop, visit, broker):
    shop = make_shop(broker)
    shop.start("old@shop", "prefork", PYTHONPATH=str(celery_folder(CELERY_5_6)))
    page = visit(shop.app)
    expect(tile(page, "Workers")).to_have_text("1")
    expect(failure_rate(page)).to_have_text("0")
    shop.send("export", 2)
    shop.send("charge", 5)
    expect(tile(page, "Running")).to_have_text("2")
    expect(failure_rate(page)).to_have_text(ABOVE_ZERO)

    shop.start(pool="prefork")
    shop.send("charge", 20)
    page.goto("tasks")
    expect(row(page, "shop.charge").first.get_by_role("cell").nth(1)).to_have_text("25")
    expect(row(page, "ValueError")).to_have_count(1)
    expect(page.locator("#content .notice")).to_contain_text("Earlier ones are unknown")


@pytest.mark.parametrize("broker", ["redis", "postgres", "rabbitmq"])
def test_jobs_behind_a_rate_limit_are_not_running(make_shop, visit, broker):
    shop = make_shop(broker)
    shop.start()
    page = visit(shop.app)
    expect(tile(page, "Workers")).to_have_text("1")
    shop.send("export")
    last = shop.send("mail", 30)[-1]
    expect(tile(page, "Running")).to_have_text("1")
    expect(row(page, "celery")).to_contain_text("Limited")
    if broker != "rabbitmq":
        expect(row(page, "celery")).to_contain_text("reserved")
        page.goto(f"jobs/{last}")
        expect(page.get_by_text("the rate limit of task shop.mail is 20/m")).to_be_visible()


@pytest.mark.parametrize("broker", ["redis", "postgres"])
def test_a_stopping_worker_and_then_a_dead_one_are_named(make_shop, visit, broker):
    shop = make_shop(broker)
    worker = shop.start()
    shop.send("export")
    page = visit(shop.app)
    expect(tile(page, "Running")).to_have_text("1")
    worker.terminate()
    expect(row(page, "celery").locator(".badge")).to_have_text("Stopping")
    page.goto(f"jobs/{shop.send('charge')[0]}")
    expect(page.get_by_text("new@shop is stopping")).to_be_visible()
    page.goto("workers")
    expect(row(page, "new@shop").locator(".badge")).to_have_text("Stopping")
    worker.kill()
    expect(row(page, "new@shop")).to_contain_text("its process has exited")
    page.goto("queues")
    expect(row(page, "celery").locator(".badge")).to_have_text("No worker")
