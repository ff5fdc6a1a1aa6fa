"""Turn the tables and the filters into scenarios: one deployment each."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Any

from .conditions import Condition
from .setups import SETUPS
from .workloads import WORKLOADS

SHORT = (
    "redis/reset",
    "redis/sigterm-reset",
    "redis/twenty-clients",
    "rabbitmq/crash",
    "sqs-fifo/healthy",
)
"""The setups and conditions that CI runs."""


@dataclass(frozen=True)
class Scenario:
    setup: str
    condition: str
    workloads: tuple[str, ...]

    @property
    def name(self) -> str:
        alone = self.workloads if len(self.workloads) == 1 else ()
        return "/".join((self.setup, self.condition, *alone))

    @property
    def folder(self) -> str:
        """The name of the folder with its logs."""
        return self.name.replace("/", ".")

    @property
    def control(self) -> Scenario:
        """The scenario that real Celery runs for comparison."""
        return replace(self, setup=SETUPS[self.setup].control or self.setup)

    @property
    def definition(self) -> Condition[Any]:
        """The condition as this setup defines it."""
        return SETUPS[self.setup].conditions[self.condition]

    def cell(self, workload: str) -> str:
        return f"{self.setup}/{self.condition}/{workload}"


def scenarios() -> Iterator[Scenario]:
    for setup_name, setup in SETUPS.items():
        for name, condition in setup.conditions.items():
            if condition.shared:
                yield Scenario(setup_name, name, condition.shared)
            for workload in condition.alone:
                if setup.proxied or not WORKLOADS[workload].needs_proxies:
                    yield Scenario(setup_name, name, (workload,))


def select(
    setups: Collection[str], conditions: Collection[str], workloads: Collection[str], *, short: bool
) -> list[Scenario]:
    """An empty filter selects everything. A workload keeps the neighbours it was recorded with."""
    return [
        each
        for each in scenarios()
        if (not setups or each.setup in setups)
        and (not conditions or each.condition in conditions)
        and (not workloads or not set(workloads).isdisjoint(each.workloads))
        and (not short or f"{each.setup}/{each.condition}" in SHORT)
    ]
