"""What every pool does at every end of an attempt, seen and written down.

``python -m tests.engine.pools.pool_matrix`` runs a worker with each pool and writes
docs/explanation/pool-matrix.md; with ``--json`` it prints what it saw and the page instead.
"""

from __future__ import annotations

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

from tests.launcher import Process
from tests.waiting import PATIENCE, whole_lines

from taskmq import App, Config, JobState, Result
from taskmq.records import JobFilter
from taskmq.transport import MAX_YIELDS, Release, Reservation

HERE = Path(__file__).parent
PAGE = HERE.parents[2] / "docs/explanation/pool-matrix.md"
WORKER = HERE / "pool_matrix_worker.py"
SLOTS = 4
UNFINISHED = JobFilter(states=(JobState.QUEUED, JobState.RUNNING))
COLUMNS = {
    "default (plain)": ("default", "def"),
    "default (async)": ("default", "async def"),
    "default (timed)": ("default", "timed"),
    "`solo`": ("solo", "def"),
    "`threads`": ("threads", "def"),
    "`processes`": ("processes", "def"),
    "`asyncio`": ("asyncio", "async def"),
    "`asyncio` (plain)": ("asyncio", "def"),
}
TOPICS = {
    "The task returns or raises": {
        "returns": "it returns",
        "result has no wire form": "the result cannot be encoded",
        "raises": "it raises, no `retry`",
        "raises, with retry": "it raises, `max_attempts=2`",
        "before_start raises": "`before_start` raises",
        "asks for a retry": "`raise ctx.retry()`, `max_attempts=2`",
        "rejects itself": "`raise RejectJob()`",
    },
    "The task times out": {
        "timeout": "`timeout`, no `retry`; the task ignores it",
        "timeout, with retry": "`timeout`, `max_attempts=2`",
        "hard_timeout, refused": "`hard_timeout`",
        "hard_timeout": '… with `unsupported_limits="warn"`',
        "hard_timeout, with retry": "… and `max_attempts=2`",
    },
    "The process is killed": {
        "killed once": "once",
        "killed too often": "as often as `max_deliveries` allows",
    },
    "The job is revoked": {
        "revoked before": "before a worker took it",
        "revoked unstarted": "while it waits for a slot of its worker",
        "revoked while it runs": "while it runs; plain functions check for it",
        "terminated while it runs": "`terminate=True`, while it runs",
    },
    "The job never starts": {
        "expired before": "`expires` has passed",
        "unknown": "no worker has its task, for `park_ttl`",
        "async def": "its body is `async def`",
    },
}
KILLS = ("killed once", "killed too often")
BEFORE = ("revoked before", "expired before")
APART = (*KILLS, *BEFORE, "revoked unstarted", "unknown", "hard_timeout, refused", "async def")
REFUSED = "refused"
NONE = "–"  # noqa: RUF001  # a dash, as in the other pages


@dataclass
class Seen:
    """What became of one job. ``hooks`` are letters (see the legend), with a star where one ran in
    the worker's process though the job ran in another; ``told`` is what each hook was given."""

    hooks: list[str]
    told: list[str]
    events: list[str]
    end: str


Table = dict[str, dict[str, Seen]]
"""Column, then row."""


# -- looking ---------------------------------------------------------------------------------------


class Ground:
    """A store in a folder, and one worker after the other on it."""

    def __init__(self, pool: str, flavour: str, folder: Path) -> None:
        self.pool = pool
        self.flavour = flavour
        self.folder = folder
        self.command = [sys.executable, str(WORKER), pool, flavour, str(folder)]
        self.app = App(Config(transport=f"sqlite:///{folder}/jobs.db", events="none"))
        self.jobs: dict[str, Result[Any]] = {}
        self.pids: list[int] = []

    def task(self, name: str, **options: Any) -> Any:
        """A stand-in for the worker's task of that name."""
        if name not in self.app.tasks:
            self.app.task(name=name, **options)(lambda: None)
        return self.app.tasks[name]

    def submit(self, name: str, **options: Any) -> Result[Any]:
        # The worker's definitions decide: only what is in the envelope is repeated here.
        limits: dict[str, dict[str, Any]] = {
            "timeout": {"timeout": 0.1},
            "timeout, with retry": {"timeout": 0.1},
            "hard_timeout": {"hard_timeout": 0.1},
            "hard_timeout, with retry": {"hard_timeout": 0.1},
            "killed too often": {"max_deliveries": 1},
        }
        policy = limits.get(name, {})
        if self.flavour == "timed" and "hard_timeout" not in policy:
            policy = {"timeout": 3600, **policy}
        job: Result[Any] = self.task(name, **policy).submit(**options)
        self.jobs[name] = job
        return job

    def start(self) -> Process:
        (self.folder / "ready").unlink(missing_ok=True)
        worker = Process(self.command, log=self.folder / "log")
        self.pids.append(worker.pid)
        self.until((self.folder / "ready").exists)
        return worker

    def hooks_of(self, job: Result[Any]) -> list[tuple[str, str, int]]:
        lines = self.lines("hooks")
        return [(hook, told, pid) for id, hook, told, pid in lines if id == job.id]

    def lines(self, file: str) -> list[Any]:
        return [json.loads(line) for line in whole_lines(self.folder / file)]

    def until(self, true: Callable[[], object]) -> None:
        end = time.monotonic() + PATIENCE
        while not true():
            if time.monotonic() > end:
                raise TimeoutError(f"{self.pool}: {(self.folder / 'log').read_text()}")
            time.sleep(0.01)

    def until_finished(self) -> None:
        for job in self.jobs.values():
            job.wait(PATIENCE)

    # -- what was seen -------------------------------------------------------------------------

    def seen(self) -> dict[str, Seen]:
        found = {name: self._seen(job) for name, job in self.jobs.items()}
        hard, coroutine, _ = self.lines("refusals")[0]
        found["hard_timeout, refused"] = (
            Seen([], [], [], REFUSED) if hard else found["hard_timeout"]
        )
        found["async def"] = Seen([], [], [], REFUSED) if coroutine else found["returns"]
        if self.flavour != "async def" and not coroutine:
            found["async def"] = Seen([], [], [], NONE)
        return found

    def _seen(self, job: Result[Any]) -> Seen:
        hooks = self.hooks_of(job)
        elsewhere = any(pid not in self.pids for _, _, pid in hooks)
        names = [event["event"] for event in self.lines("events") if event.get("job_id") == job.id]
        # Whether one was given back before it started is a matter of load.
        events = [name.removeprefix("task.") for name in names if name != "task.released"]
        record = job.record
        assert record is not None
        reason = f": {record.dead_reason}" if record.dead_reason else ""
        return Seen(
            hooks=[
                f"{h}*" if elsewhere and h != "D" and p in self.pids else h for h, _, p in hooks
            ],
            told=[told for _, told, _ in hooks],
            events=[name for n, name in enumerate(events) if events[n - 1 : n] != [name]],
            end=f"{record.state}{reason}",
        )


def observe(pool: str, flavour: str, folder: Path) -> dict[str, Seen]:
    ground = Ground(pool, flavour, folder)
    ground.submit("expired before", expires=0.001)
    ground.submit("revoked before").revoke()
    ground.submit("unknown")
    if pool == "default":  # so that each of these workers has all three kinds of job
        ground.submit("quick")
        ground.submit("async")
        ground.submit("timed", timeout=3600)
    for name in (each for topic in TOPICS.values() for each in topic):
        if name not in APART:
            ground.submit(name)
    worker = ground.start()
    for name in ("revoked while it runs", "terminated while it runs"):
        job = ground.jobs[name]
        ground.until(partial(ground.hooks_of, job))
        job.revoke(terminate=name.startswith("terminated"))
    ground.until_finished()
    worker.stop()
    worker = revoke_unstarted(ground)
    for name in KILLS:
        job = ground.submit(name)
        if pool != "processes" and flavour != "timed":
            worker.wait(PATIENCE)
            worker = ground.start()
        job.wait(PATIENCE)
    ground.until(lambda: any(hook[0] == "F" for hook in ground.hooks_of(job)))
    worker.stop()
    seen = ground.seen()
    ground.app.close()
    return seen


def revoke_unstarted(ground: Ground) -> Process:
    """Revoke a job that a new worker holds behind jobs that block all its slots.

    The worker may not fetch the job, or may start it first. Then try again with another.
    """
    while True:
        job = submit_kept(ground, "revoked unstarted")
        ground.app.pause("default")
        worker = ground.start()
        is_held = block_every_slot(ground, job)
        job.revoke()
        if is_held and ground.pool != "solo":  # whose worker is inside a job
            job.wait(PATIENCE)
        unblock(ground)
        job.wait(PATIENCE)
        if is_held:
            return worker
        worker.stop()


def submit_kept(ground: Ground, name: str) -> Result[Any]:
    """A job that was given back so often that a busy worker keeps it."""
    job = ground.submit(name, priority=-1)
    wanted = Reservation(queues={"default": 1}, worker="", lease=60.0, limit=1)
    store = ground.app.transport
    for _ in range(MAX_YIELDS):
        (delivery,) = store.reserve(wanted)
        assert delivery.job_id == job.id, "the queue must hold no other job"
        store.settle([Release(delivery)])
    return job


def block_every_slot(ground: Ground, job: Result[Any]) -> bool:
    """Returns whether the worker then holds that job and has not started it."""
    ground.task("quick", priority=9).submit_many([()] * 300)  # so that it fetches many at once
    blocks = ground.task("blocks").submit_many([()] * SLOTS)
    ground.app.resume("default")
    slots = 1 if ground.pool == "solo" else SLOTS
    ground.until(lambda: sum(bool(ground.hooks_of(each)) for each in blocks) >= slots)
    end = time.monotonic() + 2
    while job.state is JobState.QUEUED and time.monotonic() < end:
        time.sleep(0.01)
    return job.state is JobState.RUNNING and not ground.hooks_of(job)


def unblock(ground: Ground) -> None:
    """Free the slots, and wait until the quick jobs that the worker gave back have run too."""
    ground.app.revoke(task="blocks")
    ground.until(lambda: not ground.app.transport.find(UNFINISHED))


def observe_all(folder: Path) -> Table:
    def one(item: tuple[int, tuple[str, str]]) -> dict[str, Seen]:
        place = folder / str(item[0])
        place.mkdir()
        return observe(*item[1], place)

    with ThreadPoolExecutor(len(COLUMNS)) as threads:
        return dict(zip(COLUMNS, threads.map(one, enumerate(COLUMNS.values())), strict=True))


# -- writing ---------------------------------------------------------------------------------------


def attempts(hooks: Sequence[str]) -> list[list[str]]:
    """Hooks by attempt: one begins with each ``B``."""
    found: list[list[str]] = []
    for hook in hooks:
        if hook == "B" or not found:
            found.append([])
        found[-1].append(hook)
    return found


def cells(seen: Seen) -> str:
    """A job's hooks, events and final state; empty if the case does not exist in its pool."""
    if seen.end == NONE:
        return ""
    if seen.end == REFUSED:
        return f"{NONE} | {NONE} | {REFUSED}"
    hooks = " ".join(f"`{' '.join(each)}`" for each in attempts(seen.hooks)) or NONE
    events = " ".join(f"`{event}`" for event in seen.events) or NONE
    return f"{hooks} | {events} | {seen.end}"


def table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def by_pools(seen: Table, row: str, what: Callable[[Seen], str]) -> list[tuple[str, str]]:
    """What was seen, and in which pools: one entry if it was the same everywhere."""
    groups: dict[str, list[str]] = {}
    for column in COLUMNS:
        groups.setdefault(what(seen[column][row]), []).append(column)
    return [
        ("all" if len(pools) == len(COLUMNS) else ", ".join(pools), said)
        for said, pools in groups.items()
        if said
    ]


def page(seen: Table) -> str:
    parts = [(HERE / "pool_matrix_head.md").read_text()]
    head = ["Case", "Pools", "Hooks", "Events", "State: reason"]
    for topic, rows in TOPICS.items():
        lines = [
            ["" if n else title, pools, what]
            for row, title in rows.items()
            for n, (pools, what) in enumerate(by_pools(seen, row, cells))
        ]
        parts.append(f"\n## {topic}\n\n{table(head, lines)}")
    return "".join(parts)


def main(arguments: Sequence[str]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        seen = observe_all(Path(folder))
    if "--json" in arguments:
        rows = {c: {row: asdict(one) for row, one in r.items()} for c, r in seen.items()}
        print(json.dumps({"seen": rows, "page": page(seen)}))
    else:
        PAGE.write_text(page(seen))
        print(f"wrote {os.path.relpath(PAGE)}")


if __name__ == "__main__":
    main(sys.argv[1:])
