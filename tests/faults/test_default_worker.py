"""A worker that names no pool, with async, plain and timed jobs at once: slots, kills, shutdown."""

import signal

import psutil
import pytest
from tests.services.processes import has_ended
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState

KINDS = ("awaited", "plain", "timed")
SOURCE = """
import asyncio, os, time
from pathlib import Path
from taskmq import App, Config

app = App(Config.from_env())
IMPORTED_BY = os.getpid()

def note(file, name):
    with open(file, "a") as lines:
        lines.write(f"{name} {os.getpid()}\\n")

def is_held(name):
    return name.startswith("held") and not Path("go").exists() and not Path(name).exists()

def work(name):
    note("started", name)
    try:
        while is_held(name):
            time.sleep(0.01)
    finally:
        note("ended", name)
    return [os.getpid(), IMPORTED_BY]

app.task(name="plain")(work)
app.task(name="timed", timeout=600)(lambda name: work(name))

@app.task(name="awaited")
async def awaited(name):
    note("started", name)
    try:
        while is_held(name):
            await asyncio.sleep(0.01)
    finally:
        note("ended", name)
    return [os.getpid(), IMPORTED_BY]
"""


class Service:
    def __init__(self, launcher, url):
        self.launcher, self.url = launcher, url
        self.app = App(Config(transport=url))
        for kind in KINDS:
            self.app.task(name=kind, timeout=600 if kind == "timed" else None)(lambda name: None)
        launcher.write(SOURCE)

    def start(self, *options):
        command = ("-m", "taskmq", "worker", "-A", "proj", *options)
        worker = self.launcher.python(*command, env={"TASKMQ_TRANSPORT": self.url})
        worker.wait_for(" ready: ")
        return worker

    def submit(self, kind, name="quick"):
        return self.app.tasks[kind].delay(name)

    def hold_each_kind(self):
        jobs = {kind: self.submit(kind, f"held-{kind}") for kind in KINDS}
        wait_for(lambda: {f"held-{kind}" for kind in KINDS} <= self.pids("started").keys())
        return jobs

    def pids(self, file):
        return {name: int(pid) for name, pid in map(str.split, self.launcher.lines(file))}

    def touch(self, name):
        (self.launcher.folder / name).touch()


@pytest.fixture
def service(launcher):
    made = Service(launcher, f"sqlite:///{launcher.folder}/jobs.db")
    with made.app:
        yield made


def pool_processes(worker):
    found = psutil.Process(worker.pid).children(recursive=True)
    return [each for each in found if "taskmq.pools.processes.entry" in each.cmdline()]


def test_only_timed_jobs_run_in_a_child_which_starts_for_the_first_of_them(service):
    worker = service.start()
    assert [service.submit(kind).get(PATIENCE)[0] for kind in KINDS[:2]] == [worker.pid] * 2
    assert not pool_processes(worker)
    child, importer = service.submit("timed").get(PATIENCE)
    assert importer == child != worker.pid
    assert [service.submit("timed").get(PATIENCE)[0] for _ in range(5)] == [child] * 5
    assert service.submit("plain").get(PATIENCE)[0] == worker.pid
    processes = pool_processes(worker)
    assert len(processes) == 2  # with the fork server
    assert worker.stop() == 0
    wait_for(lambda: all(has_ended(each.pid) for each in processes))


@pytest.mark.parametrize("options", [(), ("--thread-limit", "2")], ids=["slots", "thread_limit"])
def test_the_three_kinds_share_the_slots(service, options):
    service.start("-c", "3", *options)
    held = service.hold_each_kind()
    later = [service.submit(kind, f"held-later-{kind}") for kind in ("timed", "plain")]
    service.touch("held-timed")
    wait_for(lambda: "held-later-timed" in service.pids("started"))
    assert held["timed"].get(PATIENCE)[0] == service.pids("started")["held-later-timed"]
    assert "held-later-plain" not in service.pids("started")
    service.touch("go")
    assert {job.wait(PATIENCE) for job in (*held.values(), *later)} == {JobState.SUCCEEDED}


def test_timed_jobs_can_fill_every_slot(service):
    service.start("-c", "3")
    for number in range(3):
        service.submit("timed", f"held-{number}")
    wait_for(lambda: len(set(service.pids("started").values())) == 3)


@pytest.mark.stores
@pytest.mark.every_environment
def test_a_killed_worker_loses_no_kind_of_job_and_leaves_no_child(launcher, store_url):
    service = Service(launcher, store_url)
    with service.app:
        victim = service.start("--lease", "2")
        jobs = [*service.hold_each_kind().values()]
        jobs += [service.submit(kind, f"quick-{n}") for n in range(20) for kind in KINDS]
        processes = pool_processes(victim)
        victim.send(signal.SIGKILL)
        wait_for(lambda: all(has_ended(each.pid) for each in processes))
        service.touch("go")
        service.start("--lease", "2")
        assert {job.wait(PATIENCE) for job in jobs} == {JobState.SUCCEEDED}


@pytest.mark.parametrize("victim", ["child", "fork server"])
def test_a_killed_child_repeats_only_its_own_job(service, victim):
    service.start()
    jobs = service.hold_each_kind()
    child = psutil.Process(service.pids("started")["held-timed"])
    (child if victim == "child" else child.parent()).kill()
    wait_for(lambda: service.pids("started")["held-timed"] != child.pid)
    service.touch("go")
    assert {job.wait(PATIENCE) for job in jobs.values()} == {JobState.SUCCEEDED}
    assert [job.record.deliveries for job in jobs.values()] == [1, 1, 2]


def test_terminating_a_timed_job_leaves_the_others_running(service):
    service.start()
    jobs = service.hold_each_kind()
    jobs["timed"].revoke(terminate=True)
    assert jobs.pop("timed").wait(PATIENCE) is JobState.REVOKED
    service.touch("go")
    assert {job.wait(PATIENCE) for job in jobs.values()} == {JobState.SUCCEEDED}


def test_a_shutdown_waits_for_each_kind(service):
    worker = service.start()
    jobs = service.hold_each_kind()
    worker.send_to_group(signal.SIGTERM)
    worker.wait_for("is stopping")
    service.touch("go")
    assert worker.wait(PATIENCE) == 0
    assert {(job.state, job.record.deliveries) for job in jobs.values()} == {
        (JobState.SUCCEEDED, 1)
    }


def test_the_shutdown_timeout_unwinds_and_returns_each_kind(service):
    worker = service.start("--shutdown-timeout", "1")
    jobs = service.hold_each_kind()
    assert worker.stop() == 0
    assert service.pids("ended") == service.pids("started")
    assert {(job.state, job.record.reclaims) for job in jobs.values()} == {(JobState.QUEUED, 0)}


SLOW_CHILD = """
if Path("is_child").exists():
    note("importing", "child")
    while not Path("go").exists():
        time.sleep(0.01)
"""


@pytest.fixture
def waiting(service):
    """A worker, and a timed job whose child is still importing the app."""
    service.launcher.write(SOURCE + SLOW_CHILD)
    worker = service.start()
    service.touch("is_child")
    job = service.submit("timed")
    wait_for(lambda: service.pids("importing"))
    return worker, job


def test_a_job_that_waits_for_its_child_is_released_at_a_shutdown(service, waiting):
    worker, job = waiting
    assert service.submit("plain").get(PATIENCE)[0] == worker.pid
    assert worker.stop() == 0
    assert (job.state, job.record.reclaims) == (JobState.QUEUED, 0)
    wait_for(lambda: has_ended(service.pids("importing")["child"]))


def test_a_job_that_is_revoked_while_it_waits_for_its_child_never_starts(service, waiting):
    _, job = waiting
    job.revoke()
    assert job.wait(PATIENCE) is JobState.REVOKED
    service.touch("go")
    service.submit("timed", "next").get(PATIENCE)
    assert list(service.pids("started")) == ["next"]


@pytest.mark.parametrize(
    ("failure", "text"),
    [("raise OSError('the database is down')", "the database is down"), ("os._exit(3)", "code 3")],
)
def test_a_child_that_cannot_start_parks_only_timed_jobs_until_one_can(service, failure, text):
    service.launcher.write(
        f"{SOURCE}\nimport taskmq.pools.mixed\ntaskmq.pools.mixed.RETRY_INTERVAL = 0.2\n"
        f"if Path('broken').exists():\n    {failure}\n"
    )
    worker = service.start()
    service.touch("broken")
    job = service.submit("timed")
    worker.wait_for(f"is parked.*{text}")
    assert [service.submit(kind).get(PATIENCE)[0] for kind in KINDS[:2]] == [worker.pid] * 2
    (service.launcher.folder / "broken").unlink()
    assert job.wait(PATIENCE) is JobState.SUCCEEDED
    assert (job.record.attempt, job.record.reclaims) == (1, 0)


def test_durations_beyond_the_longest_wait_of_the_system_are_harmless(service):
    worker = service.start("--shutdown-timeout", "1e12", "--lease", "1e12")
    assert service.submit("timed").get(1e12)
    assert worker.stop() == 0
    assert "OverflowError" not in worker.output
