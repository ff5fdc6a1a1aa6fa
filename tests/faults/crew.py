"""Worker processes that are killed, and replaced. Their tasks note in a file what they do."""

from __future__ import annotations

import random
import signal
import time
from collections.abc import Callable
from pathlib import Path

from tests.launcher import Launcher, Process

__all__ = ["DEADLINE", "Crew"]

LEASE = 1.0
DEADLINE = 120.0
TOP = Path(__file__).parents[2]


class Crew(Launcher):
    """Worker processes on one store, with the app of a source; who dies is replaced."""

    def __init__(self, folder: Path, url: str, app: str) -> None:
        super().__init__(folder, TASKMQ_TRANSPORT=url, PYTHONPATH=f"{TOP}:{folder}")
        self.write(app, "crew_app.py")
        self.alive: list[Process] = []
        self.deaths = 0

    def hire(self, *options: str) -> None:
        common = ("--lease", str(LEASE), "-c", "2", "-P", "threads", "--log-level", "critical")
        command = ["-m", "taskmq", "-A", "crew_app:app", "worker", *common, *options]
        self.alive.append(self.python(*command))

    def kill(self, chance: random.Random) -> None:
        victim = self.alive.pop(chance.randrange(len(self.alive)))
        victim.send(signal.SIGKILL)
        victim.wait(DEADLINE)
        self.deaths += 1

    def replace_the_dead(self) -> None:
        for worker in [each for each in self.alive if each.poll() is not None]:
            self.alive.remove(worker)
            self.deaths += 1
            self.alive.append(self.launch(*worker.command))

    def effects(self) -> list[str]:
        return [line.split()[0] for line in self.lines("effects")]

    def wait(self, done: Callable[[], bool], what: str) -> None:
        end = time.monotonic() + DEADLINE
        while not done():
            assert time.monotonic() < end, f"{what} did not come"
            self.replace_the_dead()
            time.sleep(0.02)
