"""The workers and callers of one scenario."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

from compat.places import SUITES
from swap.hosts import Host
from swap.ledger import Ledger
from swap.process import Process
from tests.real_celery import CELERY_5_7, following

from .brokers import Broker
from .plan import Scenario
from .program.gates import Gate
from .setups import SETUPS
from .workloads import WORKLOADS

SPARE_SLOTS = 2
OPTIONS = "broker_transport_options"


def merge(*layers: dict[str, Any]) -> dict[str, Any]:
    """Later settings replace earlier ones. Transport options are merged one by one."""
    settings = {name: value for layer in layers for name, value in layer.items()}
    options = {name: value for layer in layers for name, value in layer.get(OPTIONS, {}).items()}
    return settings | {OPTIONS: options}


class Deployment:
    def __init__(
        self, scenario: Scenario, broker: Broker, host: Host, home: Path, logs: Path
    ) -> None:
        logs.mkdir(parents=True)
        self.ledger = Ledger(logs / "ledger.jsonl")
        self.workers: dict[str, Process] = {}
        self._scenario = scenario
        self._condition = scenario.definition
        self._workloads = [WORKLOADS[name] for name in scenario.workloads]
        self._broker = broker
        self._host = host
        self._home = home
        self._logs = logs
        self._callers: Process | None = None

    def start_workers(self) -> None:
        """Start every worker that is not running, as a supervisor does."""
        slots = SPARE_SLOTS + sum(each.slots for each in self._workloads)
        options = [*self._condition.worker_options]
        options += [option for each in self._workloads for option in each.worker_options]
        command = ["celery", "-A", "faults.program.tasks", "worker", "-l", "INFO", "-c", str(slots)]
        for number in range(self._condition.workers):
            name = f"worker-{number + 1}"
            if name in self.workers:
                if self.workers[name].is_running:
                    continue
                self.workers[name].kill()
            self.workers[name] = self._spawn("worker", name, *command, "-n", name, *options)

    def start_callers(self) -> None:
        workloads = self._scenario.workloads
        self._callers = self._spawn("client", "callers", "faults.program", *workloads)

    def open(self, gate: Gate) -> None:
        gate.open(self._home)

    def close(self) -> None:
        for process in filter(None, (self._callers, *self.workers.values())):
            process.kill()
        self._callers, self.workers = None, {}

    def _spawn(self, role: str, name: str, *arguments: str) -> Process:
        settings = merge(
            self._broker.settings(role),
            SETUPS[self._scenario.setup].settings,
            self._condition.settings,
            *(workload.settings for workload in self._workloads),
        )
        variables = {
            "PATH": os.defpath,
            "PYTHONPATH": str(SUITES),
            "PYTHONUNBUFFERED": "1",
            "FAULTS_SETTINGS": json.dumps(settings),
            "FAULTS_GATES": str(self._home),
            "SHOP_HOST": role,
            "SHOP_LEDGER": str(self.ledger.path),
            **following(CELERY_5_7),
            **self._broker.variables(role),
        }
        command: list[str | Path] = [self._host.program("python"), "-m", *arguments]
        return Process(command, variables, self._home / name, self._logs / f"{name}.log")
