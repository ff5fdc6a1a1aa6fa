"""Workers keep what a job logs, and the dashboard and ``taskmq inspect`` show it."""

import asyncio
import json
import logging
import os
import signal
import threading

import pytest
from msgspec.structs import replace
from tests.services.group import wait_until

from taskmq import Retry, current_task
from taskmq.cli.main import main
from taskmq.errors import StoreFull, TransportUnavailable
from taskmq.testing import FakeClock
from taskmq.transport import Ack, Reservation
from taskmq.transport.documents import declarations, job_logs
from taskmq.transport.documents.job_logs import LogLine
from taskmq.worker import Worker
from taskmq.worker.monitoring import job_logs as writing
from taskmq.worker.store import job_log_pruning

logger = logging.getLogger("shop")


@pytest.fixture
def sqlite(tmp_path):
    return f"sqlite:///{tmp_path}/jobs.db"


def hide_pin(task, field, value):
    return {**value, "pin": "***"} if field == "kwargs" else value


def log_of(client, job):
    return client.get(f"/api/jobs/{job.id}").json()["job"]["log"]


def texts(client, job):
    return [line["text"] for line in (log_of(client, job) or {"lines": []})["lines"]]


def test_each_attempt_is_kept_and_redacted_after_a_success(url, make_app, dashboard):
    app = make_app(url, job_logs=True)

    @app.task(name="pay", retry=Retry(max_attempts=2))
    def pay(pin):
        logger.warning("<b>pin</b> %s", pin)
        logger.debug("below the level")
        if current_task().attempt == 1:
            raise current_task().retry(delay=0)
        current_task().log.error("done", pin=pin)

    job = pay.delay(pin="s3cret")
    Worker(app).run_until_idle()
    client = dashboard(app, redact=hide_pin)
    lines = [(each["attempt"], each["text"]) for each in log_of(client, job)["lines"]]
    assert lines == [(1, "<b>pin</b> ***"), (2, "<b>pin</b> ***"), (2, "done  pin=***")]
    page = client.get(f"/jobs/{job.id}").text
    assert "&lt;b&gt;pin" in page
    assert "s3cret" not in page
    job.forget()
    assert app.transport.documents(job_logs.KIND) == []


@pytest.mark.parametrize("pool", ["solo", "threads", "asyncio", "processes"])
def test_concurrent_jobs_get_their_own_lines_in_every_pool(sqlite, make_app, dashboard, pool):
    app = make_app(
        sqlite,
        job_logs=True,
        pool=pool,
        concurrency=1 if pool == "solo" else 2,
        start_method="fork",
    )
    isolated = logging.Logger("isolated")  # noqa: LOG001  # it has no parent to propagate to

    def say(number):
        isolated.warning("job %d", number)

    async def say_later(number):
        await asyncio.sleep(0)
        say(number)

    task = app.task(name="say")(say_later if pool == "asyncio" else say)
    jobs = [task.delay(number) for number in range(6)]
    Worker(app).run_until_idle()
    client = dashboard(app)
    assert [texts(client, job) for job in jobs] == [[f"job {number}"] for number in range(6)]


def test_the_lines_of_a_killed_child_are_kept_until_its_dead_letter_is_deleted(
    sqlite, make_app, dashboard
):
    app = make_app(sqlite, job_logs=True, pool="processes", start_method="fork")

    @app.task(name="crash", max_deliveries=1)
    def crash():
        logger.warning("last words")
        os.kill(os.getpid(), signal.SIGKILL)

    job = crash.delay()
    Worker(app).run_until_idle()
    client = dashboard(app)
    assert set(texts(client, job)) == {"last words"}
    assert client.post("/api/dead-letters/delete", json={"ids": [job.id]}).json()["count"] == 1
    assert app.transport.documents(job_logs.KIND) == []


def test_a_running_job_shows_its_lines(sqlite, make_app, dashboard):
    app, finish = make_app(sqlite, job_logs=True), threading.Event()
    job = app.task(name="wait")(lambda: logger.warning("waiting") or finish.wait(30)).delay()
    client, thread = dashboard(app), threading.Thread(target=Worker(app).run_until_idle)
    thread.start()
    try:
        wait_until(lambda: texts(client, job) == ["waiting"], "the line of a running job")
    finally:
        finish.set()
        thread.join()


def test_the_newest_lines_that_fit_are_kept(sqlite, make_app, dashboard):
    app = make_app(sqlite, job_logs=True, job_log_bytes=1000)
    # A logger apart from pytest's capture: xdist cannot send a report with a lone surrogate.
    logger = logging.Logger("flood")  # noqa: LOG001
    logger.addHandler(logging.NullHandler())

    @app.task(name="flood")
    def flood():
        for number in range(500):
            logger.warning("line %d", number)
        logger.warning("start %s end\0\ud800", "é" * 5000)

    job = flood.delay()
    Worker(app).run_until_idle()
    log = job_logs.load(app.transport, job.id)
    *_, before, last = texts(dashboard(app), job)
    assert (before, last[:5], last[-13:]) == ("line 499", "start", "end\\x00\\ud800")
    assert log.size <= 1000
    assert log.dropped + len(log.lines) == 501


def test_a_log_is_hidden_if_its_secrets_are_unknown(sqlite, make_app, dashboard):
    app = make_app(sqlite, job_logs=True)
    job = app.task(name="big")(lambda data, pin: logger.warning(pin)).delay(
        "x" * 70_000, pin="1234"
    )
    Worker(app).run_until_idle()
    log = log_of(dashboard(app, redact=hide_pin), job)
    assert (log["lines"], "hidden" in log["note"]) == ([], True)
    assert texts(dashboard(app), job) == ["1234"]


def test_the_secrets_of_an_edited_job_stay_masked(sqlite, make_app, dashboard):
    app = make_app(sqlite, job_logs=True)
    job = app.task(name="pay")(lambda pin: logger.warning(pin) or 1 / 0).delay(pin="first")
    Worker(app).run_until_idle()
    app.dead_letters.replay(job.id, kwargs={"pin": "second"})
    Worker(app).run_until_idle()
    assert texts(dashboard(app, redact=hide_pin), job) == ["***", "***"]


def test_inspect_shows_the_redacted_log(sqlite, make_app, capsys, monkeypatch):
    app = make_app(sqlite, job_logs=True)
    job = app.task(name="pay")(lambda pin: logger.warning("\x1b[2J %s", pin)).delay(pin="s3cret")
    Worker(app).run_until_idle()
    capsys.readouterr()
    monkeypatch.setenv("TASKMQ_REDACT", f"{__name__}:hide_pin")
    assert main(["--transport", sqlite, "inspect", job.id]) == 0
    assert "WARNING \\x1b[2J ***" in capsys.readouterr().out
    assert main(["--transport", sqlite, "inspect", job.id, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["log"]["lines"][0]["text"] == "\x1b[2J ***"


def test_without_the_setting_nothing_is_kept_and_the_page_names_it(sqlite, make_app, dashboard):
    app = make_app(sqlite)
    job = app.task(name="say")(lambda: logger.warning("hello")).delay()
    Worker(app).run_until_idle()
    assert app.transport.documents(job_logs.KIND) == []
    assert "TASKMQ_JOB_LOGS=1" in dashboard(app).get(f"/jobs/{job.id}").text


def reserved(app, count):
    task = app.task(name="t")(lambda: None)
    for _ in range(count):
        task.delay()
    wanted = Reservation(worker="w", queues={"default": 1}, limit=count, lease=60)
    return app.transport.reserve(wanted)


@pytest.mark.parametrize("error", [StoreFull, TransportUnavailable])
@pytest.mark.parametrize("is_applied", [False, True])
def test_a_failed_write_is_repeated_without_duplicates(
    make_app, monkeypatch, caplog, error, is_applied
):
    app = make_app("memory://")
    (delivery,), store = reserved(app, 1), app.transport
    writer, write = writing.JobLogWriter(store, app._runtime.clock, 1000), store.write

    def fail(changes):
        if is_applied:
            write(changes)
        raise error("no")

    with monkeypatch.context() as patch:
        patch.setattr(store, "write", fail)
        for at in (1.0, 2.0):
            writer.add(delivery, LogLine(at, 1, "INFO", "text"))
            assert not writer.flush()
    assert writer.flush()
    assert [line.at for line in job_logs.load(store, delivery.job_id).lines] == [1, 2]
    assert len(caplog.records) == 1


def test_a_job_that_reuses_an_id_adds_its_arguments(make_app):
    app = make_app("memory://")
    (first, other), writer = (
        reserved(app, 2),
        writing.JobLogWriter(app.transport, app._runtime.clock, 1000),
    )
    again = replace(first, envelope=other.envelope, lease_until=first.lease_until + 1)
    for delivery in (first, again):
        writer.add(delivery, LogLine(1.0, 1, "INFO", "text"))
    writer.flush()
    assert len(job_logs.load(app.transport, first.job_id).envelopes) == 2


def test_without_a_job_store_a_retry_logs_under_its_task_id(make_app, monkeypatch):
    monkeypatch.setattr(writing, "keeps_jobs", lambda store: False)
    app = make_app("memory://")
    app.task(name="retried")(lambda: None).call().options(headers={"id": "task"}).submit()
    writer = writing.JobLogWriter(app.transport, app._runtime.clock, 1000)
    writer.add(reserved(app, 1)[0], LogLine(1.0, 1, "INFO", "text"))
    writer.flush()
    assert [each.name for each in app.transport.documents(job_logs.KIND)] == ["task"]


def test_the_buffer_is_bounded(make_app, monkeypatch):
    monkeypatch.setattr(writing, "MAX_BUFFERED_BYTES", 5000)
    app = make_app("memory://")
    writer, deliveries = (
        writing.JobLogWriter(app.transport, app._runtime.clock, 1000),
        reserved(app, 50),
    )
    for delivery in deliveries:
        writer.add(delivery, LogLine(1.0, 1, "INFO", "x" * 400))
    writer.flush()
    names = {each.name for each in app.transport.documents(job_logs.KIND)}
    assert len(names) <= 12
    assert deliveries[-1].job_id in names


def test_a_store_that_hangs_delays_no_job(make_app, monkeypatch):
    app, answer = make_app("memory://", job_logs=True, history=False), threading.Event()

    def documents(kind, names=None):
        if kind != declarations.KIND:  # a worker reads those before it starts
            answer.wait(30)
        return []

    monkeypatch.setattr(app.transport, "documents", documents)
    monkeypatch.setattr("taskmq.worker.job_runner.LAST_LOGS_TIMEOUT", 0)
    app.task(name="say")(lambda: logger.warning("hello")).delay()
    try:
        assert Worker(app).run_until_idle().succeeded == 1
    finally:
        answer.set()


def test_pruning_deletes_only_the_logs_of_jobs_that_are_gone(url, make_app):
    app, clock = make_app(url), FakeClock()
    store, (gone, kept) = app.transport, reserved(app, 2)
    job_log_pruning.prune_leftovers(store, clock.now())
    assert store.documents(job_log_pruning.CURSOR_KIND) == []
    job_log_pruning.prune(store, clock.now())
    writer = writing.JobLogWriter(store, clock, 1000)
    for delivery in (gone, kept):
        writer.add(delivery, LogLine(1.0, 1, "INFO", "text"))
        writer.flush()
    for delivery, seconds, left in ((gone, 120, [kept.job_id]), (kept, 3600, [])):
        store.settle([Ack(delivery, None)])
        store.forget([delivery.job_id])
        clock.advance(seconds)
        job_log_pruning.prune_leftovers(store, clock.now())
        assert [each.name for each in store.documents(job_logs.KIND)] == left
    assert not any(store.documents(f"job_log_index.{shard}") for shard in range(60))


def test_a_field_that_is_named_like_one_of_the_jobs_is_kept(make_app, dashboard):
    app = make_app("memory://", job_logs=True)

    @app.task
    def forward():
        current_task().log.warning("sent", job_id="other", queue="mail")

    job = forward.delay()
    Worker(app).run_until_idle()
    (line,) = log_of(dashboard(app), job)["lines"]
    assert line["text"] == "sent  job_id=other  queue=mail"
