"""The project running on one setup: at most one process on each host, and a ledger."""

from __future__ import annotations

import json
import os
import time
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path

from compat import catalog
from compat.problems import Problem
from tests.real_celery import CELERY_5_6, CONTROL, following

from .hosts import Host
from .ledger import Event, Ledger
from .process import Process
from .setups import Setup

PROJECT = Path(__file__).parent / "project"
CELERY = ("celery", "-A", "shop")
LEASE = 10
PROGRESS_TIMEOUT = 90
# More than beat alone sends in that time.
MIN_PROGRESS = 60
POLL_INTERVAL = 0.2
# On SIGTERM, Celery's beat closes its schedule file and raises SystemExit. During a publish, an
# error in the connection's cleanup can replace that exception, and the next tick ends like this.
CELERY_BEAT_STOP_ERROR = "invalid operation on closed shelf"


class Deployment:
    def __init__(self, setup: Setup, *, rate: float, homes: Path, logs: Path) -> None:
        """Each producer sends `rate` tasks per second."""
        logs.mkdir(parents=True)
        self.ledger = Ledger(logs / "ledger.jsonl")
        self._setup = setup
        self._rate = rate
        self._homes = homes
        self._logs = logs
        self._running: dict[str, Process] = {}

    def prepare(self, host: Host) -> None:
        if "DATABASES" in self._setup.settings:
            self.run(host, "django-admin", "migrate")
        neighbour = json.dumps(self._setup.settings | self._setup.neighbour)
        self.run(host, "python", "-m", "shop.neighbour", SHOP_SETTINGS=neighbour)

    def run(self, host: Host, /, *command: str, **variables: str) -> None:
        self._spawn(host, *command, **variables).expect_success()

    def start(self, host: Host, wire: str | None = None) -> None:
        """Start the host's process and wait until it has sent or run a task."""
        position = len(self.ledger.read())
        variables = {"TASKMQ_WIRE": wire} if wire else {}
        self._running[host.name] = self._spawn(host, *self._command(host), **variables)
        event = self._wait_for_event("finished" if host.queues else "sent", host, position)
        if event.implementation != host.implementation:
            raise Problem(f"{host.name} runs {event.implementation}, not {host.implementation}")

    def stop(self, host: Host) -> None:
        is_celery_beat = host.name == "beat" and host.implementation == catalog.CELERY
        self._running[host.name].stop(CELERY_BEAT_STOP_ERROR if is_celery_beat else None)
        del self._running[host.name]

    def kill_during_task(self, host: Host) -> None:
        position = len(self.ledger.read())
        (self._homes / host.name / "hold").touch()
        self._wait_for_event("held", host, position)
        self._running.pop(host.name).kill()

    def retry_storm(self, sender: Host, outage: str) -> None:
        """If the setup has this outage, cause it during a storm, and wait for the storm to end.

        Waiting here matters: after the rollback, Celery would finish a storm that had stalled.
        """
        if outage not in self._setup.outages:
            return
        storm = f"storm-{uuid.uuid4().hex}"
        self.run(sender, "python", "-m", "shop.storm", storm)
        self._setup.outages[outage]()
        tasks = {key for key in self.ledger.keys("sent") if key.startswith(storm)}
        if not self._wait(lambda: tasks <= self.ledger.keys("finished")):
            left = len(tasks - self.ledger.keys("finished"))
            raise Problem(f"{left} tasks of {storm} did not finish within {PROGRESS_TIMEOUT} s")

    def wait_until_sent(self, total: int) -> None:
        """Producers slow down to the workers' pace, so only a lack of progress is an error."""

        def has_sent(count: int) -> bool:
            return len(self.ledger.keys("sent")) >= count

        while (sent := len(self.ledger.keys("sent"))) < total:
            if not self._wait(partial(has_sent, min(total, sent + MIN_PROGRESS))):
                raise Problem(f"the producers stalled with {total - sent} tasks left to send")

    def soak(self, tasks: int) -> None:
        """Change nothing while this many more tasks are sent."""
        self.wait_until_sent(len(self.ledger.keys("sent")) + tasks)

    def wait_for_workflows(self, host: Host) -> None:
        command = (*CELERY, "rollback", "--dry-run")
        if not self._wait(lambda: self._spawn(host, *command).wait() == 0):
            self.run(host, *command)  # fails with the command's own explanation

    def drain(self) -> None:
        """Wait until every task has finished or progress stops; the audit names the rest."""

        def unfinished() -> int:
            return len(self.ledger.keys("sent") - self.ledger.keys("finished"))

        before = None
        while before != unfinished():
            before = unfinished()
            self._wait(lambda: not unfinished(), PROGRESS_TIMEOUT / 2)

    def close(self) -> None:
        while self._running:
            self._running.popitem()[1].kill()

    def _command(self, host: Host) -> tuple[str, ...]:
        if host.queues:
            options = ("-n", f"{host.name}@shop", "-Q", ",".join(host.queues), "-c", "2")
            return (*CELERY, "worker", "-l", "INFO", *options)
        if host.name == "beat":
            return (*CELERY, "beat", "-l", "INFO")
        return ("python", "-m", "shop.producer", str(self._rate), *self._setup.kinds)

    def _spawn(self, host: Host, program: str, *arguments: str, **overrides: str) -> Process:
        variables = {
            "PATH": os.defpath,
            "PYTHONPATH": str(PROJECT),
            "DJANGO_SETTINGS_MODULE": "shop.settings",
            "SHOP_SETTINGS": json.dumps(self._setup.settings),
            "SHOP_HOST": host.name,
            "SHOP_LEDGER": str(self.ledger.path),
            "TASKMQ_LEASE": str(LEASE),
            **({} if CONTROL == CELERY_5_6 else following(CONTROL)),
            **self._setup.variables,
            **overrides,
        }
        command: list[str | Path] = [host.program(program), *arguments]
        return Process(command, variables, self._homes / host.name, self._logs / f"{host.name}.log")

    def _wait_for_event(self, kind: str, host: Host, position: int) -> Event:
        self._wait(lambda: self.ledger.find(kind, host.name, position) is not None)
        if event := self.ledger.find(kind, host.name, position):
            return event
        raise self._running[host.name].problem(f"{kind} no task within {PROGRESS_TIMEOUT} s")

    def _wait(self, condition: Callable[[], bool], timeout: float = PROGRESS_TIMEOUT) -> bool:
        deadline = time.monotonic() + timeout
        while not condition():
            for process in self._running.values():
                process.check_running()
            if time.monotonic() > deadline:
                return False
            time.sleep(POLL_INTERVAL)
        return True
