"""Schedulers as processes on one store, and what they were seen to do."""

import shutil
import time
from collections import Counter
from itertools import pairwise
from pathlib import Path

from tests.launcher import Launcher, Process
from tests.waiting import wait_for

from taskmq import App, Config
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.scheduler import DUE_AT, SCHEDULE

APP = Path(__file__).with_name("schedule_app.py")
LEADS = "this scheduler is the leader"
FOLLOWS = "lost leadership to another scheduler"


class Ground(Launcher):
    """A store, and schedulers on it."""

    def __init__(self, folder: Path, url: str) -> None:
        super().__init__(folder, TASKMQ_TRANSPORT=url, TASKMQ_APP="schedule_app")
        shutil.copy(APP, folder)
        self.app = App(Config(transport=url))
        self.app.task(name="schedule_app.note")(lambda: None)

    def start(self, command: str = "beat") -> Process:
        beat = self.python("-m", "taskmq", *command.split())
        beat.wait_for_output(" ready: ")
        return beat

    def pair(self) -> tuple[Process, Process]:
        """The one that leads, and the other."""
        first = self.start()
        first.wait_for_output(LEADS)
        return first, self.start()

    def cli(self, *arguments: str) -> float:
        """Run a command; when it had ended."""
        self.run_python("-m", "taskmq", *arguments, check=True)
        return time.time()

    def ticks(self) -> list[float]:
        """The instants of the jobs of ``tick`` that there are."""
        jobs = self.app.transport.find(JobFilter(limit=100_000))
        headers = [load(job.envelope).headers for job in jobs]
        return sorted(each[DUE_AT] for each in headers if each[SCHEDULE] == "tick")

    def wait_for_ticks(self, more: int) -> None:
        wanted = len(self.ticks()) + more
        wait_for(lambda: len(self.ticks()) >= wanted, f"{wanted} ticks")

    def check_ticks(self) -> int:
        """Every half second exactly one job; how many."""
        ticks = self.ticks()
        assert Counter(ticks).most_common(1)[0][1] == 1
        assert {round(b - a, 3) for a, b in pairwise(ticks)} == {0.5}
        return len(ticks)

    def enqueued_at(self, name: str) -> list[float]:
        """When each job of a schedule was."""
        jobs = self.app.transport.find(JobFilter(limit=100_000))
        found = [job for job in jobs if load(job.envelope).headers[SCHEDULE] == name]
        return sorted(job.enqueued_at for job in found)

    def wait_for_job(self, name: str) -> float:
        """Of a schedule; when the first was enqueued."""
        wait_for(lambda: self.enqueued_at(name) != [], f"run of {name!r}")
        return self.enqueued_at(name)[0]

    def close(self) -> None:
        super().close()
        self.app.close()
