"""Jobs that wait on this host while their store cannot be reached, on real servers."""

from __future__ import annotations

import multiprocessing
import os
import sqlite3
import stat
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from tests import services
from tests.waiting import PATIENCE, wait_for, wait_for_success

from taskmq import App, Config, QueueConfig
from taskmq.cli.main import main
from taskmq.client.spool import Spool, SpoolFile
from taskmq.errors import StoreCorrupt, StoreFull, TransportUnavailable
from taskmq.jobs.envelope import Dependency, Sealed
from taskmq.records import JobFilter
from taskmq.worker import Worker

Start = Callable[..., Any]


class Place:
    """A store behind a proxy, and apps that submit to it through one spool."""

    def __init__(self, folder: Path, url: str, proxy: services.Proxy, stack: ExitStack) -> None:
        self.path = folder / "spool.db"
        self.url = url
        self.proxy = proxy
        self._stack = stack

    def app(self, **config: Any) -> App:
        settings = {"transport": self.url, "spool": str(self.path), "publish_timeout": 2.0}
        made = self._stack.enter_context(App(Config(**{**settings, **config})))
        made.task(name="echo")(lambda value: value)
        return made

    @property
    def file(self) -> SpoolFile:
        return SpoolFile(str(self.path))

    def cut(self) -> None:
        self.proxy.refuse()
        self.proxy.reset()

    def heal(self) -> None:
        self.proxy.heal()
        self.wait_until_stored()

    def wait_until_stored(self) -> None:
        """A healthy store can also exceed the publish timeout, for example as it creates tables."""
        wait_for(lambda: not self.file.waiting(), "an empty spool")


ON_BOTH = pytest.mark.parametrize("place", ["redis", "postgres"], indirect=True)
"""For what may depend on the store."""


@pytest.fixture
def place(request: pytest.FixtureRequest, tmp_path: Path, start_service: Start) -> Iterator[Place]:
    name = getattr(request, "param", "redis")
    url = request.getfixturevalue(f"{name}_url")
    server = request.getfixturevalue(f"{name}_server")
    proxy = start_service(services.Proxy, server)
    with ExitStack() as stack:
        yield Place(tmp_path, proxy.through(url), proxy, stack)
        proxy.heal()


def echo(app: App, *values: object) -> list[str]:
    return [job.id for job in app.tasks["echo"].submit_many([(value,) for value in values])]


def stored(app: App) -> list[str]:
    return [job.id for job in app.transport.find(JobFilter(limit=1000))]


def test_without_an_outage_there_is_no_file(place: Place) -> None:
    app = place.app(publish_timeout=PATIENCE)
    ids = echo(app, 1)
    assert stored(app) == ids
    assert not place.path.exists()


@ON_BOTH
def test_jobs_are_kept_in_an_outage_and_stored_in_order_after_it(place: Place) -> None:
    app = place.app()
    ids = echo(app, 0)
    place.wait_until_stored()
    place.cut()
    for number in range(20):
        ids += echo(app, number, -number)
    assert place.file.waiting() == 40
    assert stat.S_IMODE(place.path.stat().st_mode) == 0o600
    place.heal()
    assert stored(app) == ids
    Worker(app).run_until_idle(timeout=PATIENCE)
    assert app.result(ids[-1]).get(PATIENCE) == -19


@ON_BOTH
def test_only_the_first_job_waits_for_an_unresponsive_store(place: Place) -> None:
    app = place.app(publish_timeout=1.0)
    ids = echo(app, 0)
    place.wait_until_stored()
    place.proxy.black_hole()
    began = time.monotonic()
    ids += echo(app, 1)
    first = time.monotonic() - began
    began = time.monotonic()
    for number in range(20):
        ids += echo(app, number)
    others = time.monotonic() - began
    assert 0.9 < first < 15
    assert others < 20 * 0.5  # not a second each
    place.heal()
    assert stored(app) == ids


@ON_BOTH
def test_a_batch_whose_answer_was_lost_is_stored_once(place: Place) -> None:
    app = place.app()
    ids = echo(app, 0)
    place.wait_until_stored()
    place.proxy.reset_after(0, services.Way.ANSWERS)
    ids += echo(app, 1, 2)
    place.heal()
    assert stored(app) == ids


def test_a_job_is_spooled_after_its_spooled_dependency(place: Place) -> None:
    """It is kept too, although the store works again and does not know the other yet."""
    app, other = place.app(), place.app()
    place.cut()
    (first,) = echo(app, 1)
    app.spool.close()  # type: ignore[union-attr]  # it has one; nobody forwards now
    with place.file.forwarding() as is_ours:
        assert is_ours
        place.proxy.heal()
        waiting = replace(other.tasks["echo"].call(2), after=(Dependency(first),))
        second = other.submit(waiting)
        assert place.file.waiting() == 2
    place.heal()
    Worker(app).run_until_idle(timeout=PATIENCE)
    assert second.get(PATIENCE) == 2


@ON_BOTH
def test_an_idempotency_key_applies_when_the_job_is_stored(place: Place) -> None:
    app = place.app()
    known = app.tasks["echo"].submit(1, key="k")
    place.cut()
    app.tasks["echo"].submit(1, key="k")
    conflict = app.tasks["echo"].submit(2, key="k")
    (last,) = echo(app, 3)
    place.heal()
    assert stored(app) == [known.id, last]
    (refused,) = place.file.refused()
    assert (refused.job_id, refused.task) == (conflict.id, "echo")
    assert "key 'k'" in refused.reason
    assert place.file.reconsider() == 1
    assert app.spool is not None
    wait_for(lambda: app.spool.flush() is not None)  # the spool's own thread may be forwarding
    assert len(place.file.refused()) == 1
    assert place.file.discard([conflict.id]) == 1


def test_a_full_queue_blocks_only_its_own_jobs(place: Place) -> None:
    app = place.app(queues={"small": QueueConfig(capacity=1)})
    app.task(name="small", queue="small")(lambda value: value)
    place.cut()
    small = [app.tasks["small"].delay(number).id for number in range(3)]
    (other,) = echo(app, 1)
    place.proxy.heal()
    wait_for(lambda: place.file.waiting() == 2, "what fits is stored")
    assert sorted(stored(app)) == sorted([small[0], other])
    worker = Worker(app, queues=["small"])
    for _ in small:
        worker.run_until_idle(timeout=PATIENCE)
        wait_for(
            lambda: app.transport.stats(["small"])[0].ready > 0 or not place.file.waiting(), "room"
        )
    worker.run_until_idle(timeout=PATIENCE)
    assert app.result(small[-1]).get(PATIENCE) == 2


def submit_and_die(place: Place, ids: Any) -> None:
    app = place.app()
    ids.put(echo(app, *range(10)))
    ids.close()
    ids.join_thread()
    os._exit(0)


def test_a_worker_forwards_the_jobs_of_a_dead_producer(place: Place) -> None:
    place.cut()
    context = multiprocessing.get_context("fork")
    queue = context.Queue()
    child = context.Process(target=submit_and_die, args=(place, queue))
    child.start()
    ids = queue.get(timeout=PATIENCE)
    child.join(PATIENCE)
    assert place.file.waiting() == 10
    place.proxy.heal()
    app = place.app()
    worker = Worker(app)
    thread = threading.Thread(target=worker.run)
    thread.start()
    place.wait_until_stored()
    assert app.result(ids[-1]).get(PATIENCE) == 9
    worker.stop()
    thread.join(PATIENCE)
    assert not place.file.waiting()


def test_the_next_producer_forwards_leftover_jobs(place: Place) -> None:
    place.cut()
    app = place.app()
    left = echo(app, 1, 2)
    app.close()
    place.proxy.heal()
    after = place.app()
    new = echo(after, 3)
    place.wait_until_stored()
    assert sorted(stored(after)) == sorted(left + new)


def test_two_producers_store_every_job_once(place: Place) -> None:
    place.cut()
    apps = [place.app(), place.app()]
    ids = [echo(app, number) for number in range(30) for app in apps]
    place.heal()
    assert stored(apps[0]) == [each for batch in ids for each in batch]


def test_the_command_line_lists_and_flushes_the_spool(
    place: Place, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    place.cut()
    app = place.app()
    ids = echo(app, 1, 2, 3)
    app.close()
    monkeypatch.setenv("TASKMQ_SPOOL", str(place.path))
    transport = ("--transport", place.url)
    assert main(["spool", "list", *transport]) == 0
    assert "3 jobs to be stored" in capsys.readouterr().out
    assert main(["spool", "flush", *transport]) == 3
    assert main(["spool", "discard", *transport, "--yes", ids[0]]) == 0
    place.proxy.heal()
    capsys.readouterr()
    assert main(["spool", "flush", *transport]) == 0
    assert "2 jobs stored, 0 refused, 0 left" in capsys.readouterr().out
    assert stored(app) == ids[1:]


def test_a_submit_fails_if_the_spool_cannot_be_written(place: Place) -> None:
    app = place.app(spool=str(place.path.parent / "missing" / "spool.db"))
    place.cut()
    with pytest.raises(TransportUnavailable, match="spooling the jobs failed too"):
        echo(app, 1)


def limit_writes(monkeypatch: pytest.MonkeyPatch, place: Place, *, in_place: bool) -> None:
    """Imitate a full disk, which has no room for a journal, or a read-only one."""
    connect = sqlite3.connect

    class Limited(sqlite3.Connection):
        def execute(self, statement: str, *values: Any) -> sqlite3.Cursor:
            if statement == "BEGIN IMMEDIATE":
                (journal,) = super().execute("PRAGMA journal_mode").fetchone()
                if journal != "memory" or not in_place:
                    raise sqlite3.OperationalError("database or disk is full")
            return super().execute(statement, *values)

    def limited(path: Any, **options: Any) -> sqlite3.Connection:
        return connect(path, **options, **({"factory": Limited} if path == place.path else {}))

    monkeypatch.setattr(sqlite3, "connect", limited)


@pytest.mark.parametrize("in_place", [True, False], ids=["full", "read-only"])
def test_jobs_are_sent_once_if_they_cannot_be_deleted(
    place: Place, monkeypatch: pytest.MonkeyPatch, in_place: bool
) -> None:
    app, sent = place.app(), []
    place.cut()
    ids = echo(app, 1, 2) + echo(app, 3)
    app.spool.close()
    size, spool = place.path.stat().st_size, Spool(str(place.path), sent.extend)
    limit_writes(monkeypatch, place, in_place=in_place)
    for each in (spool, spool, Spool(str(place.path), sent.extend) if in_place else spool):
        with suppress(StoreFull):
            each.flush()
    assert [job.envelope.id for job in sent] == ids
    assert (place.file.waiting(), place.path.stat().st_size) == (0 if in_place else 3, size)
    monkeypatch.undo()
    spool.flush()
    assert len(sent) == 3
    place.file.put(sent[:1])  # a forwarded job's id is free again
    assert place.file.waiting() == 1


def test_a_submit_reaches_a_healthy_store_if_the_spool_is_read_only(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = place.app()
    place.cut()
    ids = echo(app, 1)
    limit_writes(monkeypatch, place, in_place=False)
    with pytest.raises(StoreFull, match="spooling the jobs failed too"):
        echo(app, 2)
    place.proxy.heal()
    ids += wait_for_success(lambda: echo(app, 3), StoreFull, "a submit")
    wait_for(lambda: sorted(stored(app)) == sorted(ids), "both jobs")


def test_an_ordered_job_does_not_overtake_the_spool_on_a_full_disk(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    app = place.app()
    step = app.task(name="step", concurrency_key="one", ordered=True)(lambda: None)
    place.cut()
    ids = [step.delay().id]
    limit_writes(monkeypatch, place, in_place=True)
    place.proxy.heal()
    ids.append(step.delay().id)
    assert stored(app) == ids


def test_a_file_that_is_not_a_spool_is_refused(place: Place) -> None:
    place.path.write_text("a diary, and no spool at all" * 100)
    app = place.app()
    place.cut()
    with pytest.raises(StoreCorrupt, match=r"spool\.db"):
        echo(app, 1)
    assert "diary" in place.path.read_text()


class CountingFile(SpoolFile):
    """Counts the instructions that SQLite runs."""

    instructions = 0

    def _connect(self) -> sqlite3.Connection:
        connection = super()._connect()
        connection.set_progress_handler(self._count, 1)
        return connection

    def _count(self) -> None:
        self.instructions += 1


def sealed_jobs(count: int) -> list[Sealed]:
    app = App(Config(transport="memory://"))
    task = app.task(name="echo")(lambda value: value)
    return app._runtime.envelope_builder.seal_many(
        [task.call(number) for number in range(count)], time.time()
    )


def test_no_operation_on_a_batch_reads_the_backlog(tmp_path: Path) -> None:
    def instructions(backlog: int) -> int:
        file = CountingFile(str(tmp_path / f"{backlog}.db"))
        first, *middle, last, newest = sealed_jobs(backlog)
        for batch in ([first], middle, [last]):
            file.put(batch)
        numbers = [batch.number for batch in file.batches(0, backlog)]
        file.instructions = 0
        file.put([newest])
        (oldest,) = file.batches(0, 1)
        (blocked,) = file.batches(numbers[2], 1)
        assert (oldest.jobs[0].data, blocked.jobs[0].data) == (first.data, newest.data)
        file.remove([oldest])
        file.refuse(blocked, "too large")
        return file.instructions

    assert instructions(1000) == instructions(10)


def test_a_forwarded_job_that_is_still_in_the_file_can_be_spooled_again(tmp_path: Path) -> None:
    file, jobs = SpoolFile(str(tmp_path / "spool.db")), sealed_jobs(3)
    for job in jobs:
        file.put([job])
    ids = [job.envelope.id for job in jobs]
    with closing(sqlite3.connect(file.path)) as connection, connection:  # as on a full disk
        connection.execute("UPDATE jobs SET spooled_at = -1 WHERE id <> ?", [ids[1]])
    file.put(jobs[2:])
    assert [batch.jobs[0].envelope.id for batch in file.batches(0, 10)] == ids[1:]
    with closing(sqlite3.connect(file.path)) as connection:
        assert connection.execute("SELECT count(*) FROM jobs").fetchone() == (2,)
