"""The steps of the swap and of the rollback, in the order an operator takes them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path

from compat.catalog import CELERY as REAL_CELERY
from compat.environments import SHIM
from tests.real_celery import CONTROL

from .deployment import CELERY, Deployment
from .fleet import Fleet
from .hosts import Host

WORKER_QUEUES = {"worker-1": ("celery", "mail"), "worker-2": ("celery", "reports")}
CELERY_WIRE = "celery"


@dataclass(frozen=True)
class Load:
    tasks: int
    """The minimum for each setup. Producers keep sending until the rollback is over."""
    producers: int
    rate: float
    """Tasks per second from each producer."""
    soak: int
    """Tasks sent in each intermediate state."""


FULL = Load(tasks=5000, producers=2, rate=6, soak=200)
SHORT = Load(tasks=300, producers=1, rate=5, soak=15)


class Procedure:
    def __init__(self, fleet: Fleet, load: Load, venvs: Path, *, producers_first: bool) -> None:
        self._producers_first = producers_first
        self._fleet = fleet
        self._load = load
        original = venvs / "original"
        senders = ["beat", *(f"producer-{number + 1}" for number in range(load.producers))]
        self._senders = [Host(name, original) for name in senders]
        self._workers = [Host(name, original, queues) for name, queues in WORKER_QUEUES.items()]
        self._operator = Host("operator", original)

    def rehearse(self) -> None:
        self._deploy()
        self._swap()
        self._roll_back()
        self._finish()

    def control(self) -> None:
        """Rolling restarts on real Celery. No kills: with early acks it would lose those tasks."""
        self._deploy()
        self._restart([*self._workers, *self._senders], REAL_CELERY)
        self._retry_storm("pause")
        self._restart([*self._senders, *self._workers], REAL_CELERY)
        self._finish()

    def _deploy(self) -> None:
        self._fleet.log(f"deploy on Celery {CONTROL}")
        self._operator.create()
        self._fleet.each(Deployment.prepare, self._operator)
        for host in (*self._senders, *self._workers):
            self._fleet.each(Deployment.start, host)

    def _swap(self) -> None:
        self._operator.install(SHIM)
        self._run_celery("doctor")
        first, *others = self._workers
        if self._producers_first:
            self._restart(self._senders, SHIM)
        self._restart([first], SHIM)
        self._kill(first)
        self._retry_storm("pause")
        self._restart(others, SHIM)
        if not self._producers_first:
            self._restart(self._senders, SHIM)
        # No reset while Celery workers run: their ETA tasks would wait for visibility_timeout.
        self._retry_storm("pause")
        self._retry_storm("reset")
        for worker in self._workers:
            self._kill(worker)

    def _roll_back(self) -> None:
        self._restart(self._senders, REAL_CELERY)
        self._restart(self._workers, SHIM, CELERY_WIRE)
        self._fleet.log("celery rollback --dry-run")
        self._fleet.each(Deployment.wait_for_workflows, self._operator)
        self._restart(self._workers, REAL_CELERY)
        self._run_celery("rollback")

    def _finish(self) -> None:
        self._fleet.log("finish the load and drain the queues")
        self._fleet.each(Deployment.wait_until_sent, self._load.tasks)
        for host in self._senders:
            self._fleet.each(Deployment.stop, host)
        self._fleet.each(Deployment.drain)
        for host in self._workers:
            self._fleet.each(Deployment.stop, host)
        self._fleet.each(Deployment.run, self._workers[0], "python", "-m", "shop.leftovers")

    def _restart(self, hosts: Iterable[Host], implementation: str, wire: str | None = None) -> None:
        for host in hosts:
            setting = f" with TASKMQ_WIRE={wire}" if wire else ""
            self._fleet.log(f"{host.name}: restart on {implementation}{setting}")
            self._fleet.each(Deployment.stop, host)
            host.install(implementation)
            self._fleet.each(Deployment.start, host, wire)
        self._fleet.each(Deployment.soak, self._load.soak)

    def _kill(self, worker: Host) -> None:
        self._fleet.log(f"{worker.name}: SIGKILL during a task")
        self._fleet.each(Deployment.kill_during_task, worker)
        self._fleet.each(Deployment.start, worker)

    def _retry_storm(self, outage: str) -> None:
        self._fleet.log(f"on Redis: retry storm and {outage}")
        sender = replace(self._senders[-1], name="storm")
        self._fleet.each(Deployment.retry_storm, sender, outage)

    def _run_celery(self, command: str) -> None:
        self._fleet.log(f"celery {command}")
        self._fleet.each(Deployment.run, self._operator, *CELERY, command)
