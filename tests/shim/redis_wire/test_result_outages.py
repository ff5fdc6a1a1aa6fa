"""Reading results during outages, and what it costs."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial

import pytest
from tests import services
from tests.shim.known_tasks import known
from tests.shim.redis_wire.conftest import Site
from tests.waiting import PATIENCE, wait_for

from celery import chain, chord, group
from celery._bridge.results import fallback
from celery.exceptions import TimeoutError
from celery.result import single

pytestmark = pytest.mark.integration

QUICK = {"retry_policy": {"max_retries": 10_000, "interval_start": 0.02, "interval_step": 0}}
GATED = """
import time

@app.task(name="gated")
def gated():
    while not os.path.exists("open"):
        time.sleep(0.01)
    return 1

app.task(name="one")(lambda: 1)
app.task(name="fail")(lambda: 1 / 0)
"""


def task(app, name):
    return known(app, name, immutable=True)


CANVASES = {
    "task": (lambda app: task(app, "gated"), 1),
    "chain": (lambda app: chain(task(app, "gated"), task(app, "one"), app=app), 1),
    "group": (lambda app: group([task(app, "gated"), task(app, "one")], app=app), [1, 1]),
    "chord": (lambda app: chord([task(app, "gated")], task(app, "one"), app=app), 1),
}


@pytest.fixture
def site(program, server, native_canvases):
    with closing(Site(program, server.url)) as made:
        made.tasks(GATED)
        yield made


def retries(caplog):
    """The threads that have reported the outage."""
    return {each.thread for each in caplog.records if each.name.startswith("celery.backends")}


@pytest.mark.extended_cases("before-redis", "during-rpc")
@pytest.mark.parametrize("backend", ["redis", "rpc"])
@pytest.mark.parametrize("begins", ["before", "during"])
def test_callers_wait_across_an_outage(site, proxy, caplog, backend, begins):
    if backend == "rpc":
        site.program.environment["CELERY_RESULT_BACKEND"] = "rpc://"
    settings = {"broker_url": proxy.url, "result_backend_transport_options": QUICK}
    settings["result_backend"] = proxy.url if backend == "redis" else "rpc://"
    settings["broker_transport_options"] = {"state": proxy.url}  # or rpc:// would refuse a chord
    results = [make(site.app(**settings)).delay() for make, _ in CANVASES.values()]
    site.worker("-P", "threads", "-c", "8")
    waiting = set()
    with ThreadPoolExecutor(len(results)) as threads:
        if begins == "during":
            proxy.refuse(), proxy.reset()
        calls = [
            threads.submit(each.get, PATIENCE, interval=0.05, on_interval=partial(waiting.add, n))
            for n, each in enumerate(results)
        ]
        if begins == "before":
            wait_for(lambda: len(waiting) == len(results), "all wait")
            proxy.refuse(), proxy.reset()
        wait_for(lambda: len(retries(caplog)) == len(results), "all retry")
        (site.program.folder / "open").touch()
        proxy.heal()
        assert [call.result() for call in calls] == [value for _, value in CANVASES.values()]


@pytest.mark.extended_cases("chain", "group")
@pytest.mark.parametrize("name", CANVASES)
def test_a_timeout_ends_a_wait_in_an_outage_and_the_next_wait_works(site, proxy, name):
    make, value = CANVASES[name]
    result = make(site.app(result_backend=proxy.url)).delay()
    proxy.refuse(), proxy.reset()
    with pytest.raises(TimeoutError):
        result.get(0.2)
    proxy.heal()
    (site.program.folder / "open").touch()
    site.worker()
    assert result.get(PATIENCE) == value


@pytest.mark.parametrize("name", ["task", "group"])
def test_a_timeout_ends_a_wait_while_the_server_is_silent(site, proxy, name, monkeypatch):
    monkeypatch.setattr(fallback, "MIN_INTERVAL", 0.0)
    result = CANVASES[name][0](site.app(broker_url=proxy.url, result_backend=proxy.url)).delay()
    with pytest.raises(TimeoutError):
        result.get(2.5, on_interval=proxy.stall)
    proxy.heal()


def test_a_result_whose_announcement_was_missed_is_found(site):
    app = site.app()
    result = app.send_task("one")
    record = app.backend.encode({"task_id": result.id, "status": "SUCCESS", "result": 7})
    store = partial(site.redis.set, app.backend.get_key_for_task(result.id), record)
    assert result.get(PATIENCE, on_interval=store) == 7


def test_the_retry_policy_ends_a_wait(site, proxy):
    options = {"retry_policy": {"max_retries": 2, "interval_step": 0}}
    result = site.app(result_backend=proxy.url, result_backend_transport_options=options).send_task(
        "one"
    )
    proxy.refuse()
    with pytest.raises(RuntimeError, match="Retry limit exceeded"):
        result.get()


def test_reads_survive_an_idle_cut(site, proxy):
    app = site.app(broker_url=proxy.url, result_backend=proxy.url)
    site.worker()
    calls = [
        lambda: app.AsyncResult("unknown").state == "PENDING",
        lambda: app.AsyncResult("unknown").forget() is None,
        lambda: app.send_task("one").get(PATIENCE) == 1,
        lambda: app.GroupResult.restore("unknown", app=app) is None,
    ]
    for call in calls:
        call()
        proxy.reset_after(0, services.Way.REQUESTS)
        assert call()


@pytest.mark.parametrize("backend", ["redis", "file"])
def test_a_silent_broker_is_asked_once(site, proxy, backend, tmp_path, monkeypatch):
    monkeypatch.setattr(fallback, "BACKOFF_FACTOR", 1000)
    app = site.app(
        broker_url=proxy.url,
        result_backend=site.url if backend == "redis" else f"file://{tmp_path}",
    )
    pending = app.send_task("one")
    app.backend.mark_as_done("done", 7)
    proxy.black_hole()
    assert app.AsyncResult(pending.id).state == "PENDING"
    accepted = proxy.accepted
    assert (app.AsyncResult(pending.id).ready(), app.AsyncResult("done").get(1)) == (False, 7)
    with pytest.raises(TimeoutError):
        app.AsyncResult(pending.id).get(0.05)
    app.AsyncResult("done").forget()
    assert (app.AsyncResult("done").state, proxy.accepted) == ("PENDING", accepted)
    proxy.heal()


def test_a_result_that_is_forgotten_before_its_job_is_settled_stays_forgotten(site):
    site.tasks(f"""{GATED}
from celery import signals
signals.task_postrun.connect(lambda **_: time.sleep(0.1), weak=False)
""")
    app = site.app()
    site.worker()
    for name in ("one", "fail"):
        result = app.send_task(name)
        result.get(PATIENCE, propagate=False)
        result.forget()
        app.send_task("one").get(PATIENCE)  # the only slot has settled it by then
        assert app.AsyncResult(result.id).state == "PENDING"
        assert site.store(app).get([result.id]) == [None]


def test_a_caller_that_waits_for_each_task_subscribes_before_it_publishes(site, monkeypatch):
    monkeypatch.setattr(single, "IMMEDIATE_WAIT", PATIENCE)
    app = site.app()
    site.worker()
    subscribed = app.backend.result_consumer.subscribed_to
    app.send_task("one").get(PATIENCE)
    results = [app.send_task("one") for _ in range(3)]
    assert subscribed == {app.backend.get_key_for_task(results[0].id)}
    assert [each.get(PATIENCE) for each in results] == [1, 1, 1]
    assert not subscribed


def test_polling_costs_one_command_and_a_group_two(site, monkeypatch):
    monkeypatch.setattr(fallback, "MIN_INTERVAL", 3600.0)
    app = site.app()
    members = group([task(app, "one") for _ in range(20)], app=app).delay()
    first = app.AsyncResult(members[0].id)
    assert not first.ready()
    site.redis.config_resetstat()
    assert not any(first.ready() for _ in range(10))
    assert members.completed_count() == 0
    stats = site.redis.info("commandstats")
    calls = [
        stats.get(f"cmdstat_{name}", {"calls": 0})["calls"] for name in ("get", "mget", "evalsha")
    ]
    assert calls[:2] == [10, 1]
    assert calls[2] <= 1
