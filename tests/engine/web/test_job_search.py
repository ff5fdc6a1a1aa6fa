"""Search jobs by part of a name and by argument, newest first."""

import pytest

from celery import Celery
from taskmq import App, Config
from taskmq.admin import jobs as admin
from taskmq.testing import FakeClock, TransportWrapper, worker_for
from taskmq.transport import Reservation
from taskmq.transport.scans import JobScan

pytestmark = pytest.mark.rotate("url")


def all_ids(client, **query):
    found, cursor = [], ""
    while cursor is not None:
        page = client.get("/api/jobs", params={**query, "cursor": cursor}).json()
        assert page["newest_first"]
        found += [job["id"] for job in page["jobs"]]
        cursor = page["cursor"]
    return found


def hide_pin(task, field, value):
    return {**value, "pin": "***"} if field == "kwargs" else value


def test_a_full_name_selects_one_task_and_a_part_selects_several(url, make_app, dashboard):
    app = make_app(url)
    names = ("mail.send", "mail.send_all", "report")
    one, several, _ = (app.task(name=name)(lambda: None).delay().id for name in names)
    for client in (dashboard(app), dashboard(make_app(url))):
        assert all_ids(client, task="Send") == [several, one]
        assert all_ids(client, task="mail.send") == [one]


def test_the_argument_search_finds_only_what_the_page_shows(url, make_app, dashboard):
    app = make_app(url)
    send = app.task(name="send")(lambda *args, **kwargs: None)
    first = send.delay('Zoë "Z"', "again s3cret", user=42, pin="s3cret").id
    second = send.delay("other", user=7, pin="x").id
    client = dashboard(app, redact=hide_pin)
    assert all_ids(client, argument='zoë "z') == all_ids(client, argument='"user": 42') == [first]
    assert all_ids(client, argument="user") == [second, first]
    assert all_ids(client, argument="s3c") == []
    assert all_ids(dashboard(app), argument="s3c") == [first]
    assert "at most 2,000 jobs" in client.get("/jobs?argument=x").text


@pytest.mark.parametrize("wrap", [lambda store: store, TransportWrapper])
def test_one_page_tests_a_bounded_number_of_jobs(make_app, monkeypatch, wrap):
    monkeypatch.setattr(admin, "MAX_TESTED", 4)
    app = make_app("memory://")
    task = app.task(name="t")(lambda: None)
    ids = [task.delay().id for _ in range(9)]
    tested = []
    page = admin.search(
        wrap(app.transport), JobScan(limit=2), "", lambda job: tested.append(job.id)
    )
    assert (page.jobs, tested) == ([], ids[:4:-1])
    assert admin.search(wrap(app.transport), JobScan(limit=1), page.cursor).jobs[0].id == ids[4]


def test_a_large_store_that_cannot_scan_is_listed_oldest_first(make_app, monkeypatch):
    monkeypatch.setattr(admin, "MAX_REVERSED", 2)
    app = make_app("memory://")
    task = app.task(name="t")(lambda: None)
    ids = [task.delay().id for _ in range(3)]
    page = admin.search(TransportWrapper(app.transport), JobScan())
    assert ([job.id for job in page.jobs], page.newest_first) == (ids, False)


def test_error_groups_show_when_they_were_first_and_last_seen(dashboard):
    clock = FakeClock()
    app = App(Config(transport="memory://"), clock=clock)
    tasks = {name: app.task(name=name)(lambda: 1 / 0) for name in "ab"}
    start = clock.now()
    for name in "aab":
        tasks[name].delay()
        with worker_for(app) as worker:
            worker.run_until_idle()
        clock.advance(60)
    groups = dashboard(app).get("/api/dead-letters").json()["groups"]
    seen = [(g["task"], g["first_seen"] - start, g["last_seen"] - start) for g in groups]
    assert seen == [("b", 120, 120), ("a", 0, 60)]


@pytest.mark.parametrize("options", [{}, {"global_keyprefix": "shop:"}])
@pytest.mark.parametrize("waiting", [50, 110])
def test_messages_in_redis_come_first_and_newest_first(
    redis_url, stack, dashboard, options, waiting
):
    settings = {"broker_transport_options": options, "set_as_current": False}
    app = stack.enter_context(Celery(broker=redis_url, **settings))
    add = app.task(name="shop.add", shared=False)(lambda n: n)
    ids = [add.delay(f"n{n}.").id for n in range(waiting + 5)]
    store = app._taskmq_engine().transport
    store.reserve(Reservation(worker="w", queues={"celery": 1}, limit=5, lease=60))
    client = dashboard(app)
    assert all_ids(client) == all_ids(client, task="ADD") == ids[::-1]
    assert all_ids(client, state="queued") == ids[:4:-1]
    assert [all_ids(client, argument=f"n{n}.") for n in (2, 7)] == [[ids[2]], [ids[7]]]


def test_each_queue_has_its_newest_message_on_the_first_page(redis_url, stack, dashboard):
    app = stack.enter_context(Celery(broker=redis_url, set_as_current=False))
    ids = {queue: [app.send_task("t", queue=queue).id for _ in range(60)] for queue in "ab"}
    found = all_ids(dashboard(app))
    assert found[:2] == [ids["a"][-1], ids["b"][-1]]
    assert sorted(found) == sorted(ids["a"] + ids["b"])


def test_pickled_arguments_are_not_searched(redis_url, stack, dashboard):
    settings = {"accept_content": ["pickle"], "task_serializer": "pickle"}
    app = stack.enter_context(Celery(broker=redis_url, set_as_current=False, **settings))
    app.send_task("t", ["needle", Explosive()])
    assert all_ids(dashboard(app), argument="needle") == []


class Explosive:
    def __reduce__(self):
        return pytest.fail, ("the dashboard has unpickled an argument",)
