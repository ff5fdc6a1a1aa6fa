"""Derive a simulation's features and fault rates from its seed."""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from taskmq.jobs.limits import Capacity

__all__ = ["LEASE", "LONGER_THAN_LEASE", "QUEUES", "PoolKind", "Profile", "QueueKind"]

LEASE = 30.0
LONGER_THAN_LEASE = LEASE * 1.1
QUEUES = ("a", "b", "c")

LISTEN_CHANCE = 0.4
KEEP_OPTIONAL_CHANCE = 0.8
REQUIRED_SCALES = (0.5, 1, 2)
OPTIONAL_SCALES = (0.1, 0.3, 1, 3)
"""Factors by which a profile varies the weights of required and optional entries."""

PoolKind = Literal["solo", "asyncio", "processes"]

ACTIONS: Mapping[str, float] = {
    "enqueue": 14,
    "step": 40,
    "slots": 24,
    "wait": 12,
    "wait_until_due": 6,
    "tick": 8,
    "give_back": 4,
    "maintain": 3,
    "start": 3,
    "stop": 1,
    "crash": 3,
    "stall": 1.5,
    "take_over": 3,
    "revoke": 3,
    "replay": 2,
    "forget": 1,
    "bury": 0.5,
    "purge": 0.3,
    "pause": 1.5,
    "resume": 2.5,
    "lead": 1,
    "jump": 1.5,
    "set_back": 0.7,
}
"""The weight of each action. Saved schedules contain these names."""
REQUIRED = frozenset({"enqueue", "step", "slots", "start", "resume"})

INCIDENTS: Mapping[str, float] = {
    # Mostly nothing: a worker that sees many long jobs holds only one at a time, which leaves no
    # prefetched jobs to be recalled, released, expired or overtaken.
    "nothing": 60,
    "run_long": 15,
    "interleave": 20,
    "heartbeat": 4,
    "publish": 3,
    "revoke": 3,
    "freeze": 2,
}
"""The weight of each thing that can happen while a task runs in the solo pool."""
ENDINGS: Mapping[str, float] = {
    "succeed": 60,
    "spawn": 5,
    "delegate": 5,
    "fail": 14,
    "ask_for_retry": 6,
    "retry_elsewhere": 3,
    "reject": 2,
    "release": 4,
    "die": 3,
    "soft_limit": 5,
    "hard_limit": 5,
    "child_lost": 5,
}
"""The weight of each way in which a task can end."""
COMMON_ENDINGS = frozenset(ENDINGS) - {"soft_limit", "hard_limit", "child_lost"}
ENDINGS_OF: Mapping[PoolKind, frozenset[str]] = {
    "solo": COMMON_ENDINGS,
    "asyncio": COMMON_ENDINGS | {"soft_limit"},
    "processes": frozenset(ENDINGS) - {"die"},
}
"""The endings possible in each pool. ``die`` crashes the worker from within a task; in the
processes pool only the child dies (``child_lost``).
"""


POOLS: tuple[tuple[PoolKind, ...], ...] = (
    ("solo",),
    ("asyncio",),
    ("processes",),
    ("solo", "processes"),
    ("asyncio", "processes"),
)


@dataclass(frozen=True)
class QueueKind:
    """The features that the jobs of one queue use."""

    limits: bool = False
    fair: bool = False
    capacity: Capacity | None = None

    @property
    def drops(self) -> bool:
        """Whether the queue drops old jobs to make room for new ones."""
        return self.capacity is not None and self.capacity.overflow == "drop_oldest"


KINDS = (
    QueueKind(),
    QueueKind(),
    QueueKind(limits=True),
    QueueKind(fair=True),
    QueueKind(limits=True, fair=True),
    QueueKind(capacity=Capacity(4)),
    QueueKind(limits=True, capacity=Capacity(6)),
    # No other features: the contract does not define the oldest job under limits or fairness.
    QueueKind(capacity=Capacity(5, "drop_oldest")),
)


@dataclass(frozen=True)
class Profile:
    """The sizes and action weights of one simulation."""

    workers: int
    pools: tuple[PoolKind, ...]
    slots: int
    prefetch: int | None
    quota: int | None
    """How many jobs of queue ``a`` a worker may hold."""
    batches: tuple[int, ...]
    """How many jobs are enqueued at once."""
    queues: Mapping[str, QueueKind]
    fault_rate: float
    listens: bool
    """Whether the store wakes the workers. Otherwise they wake at random."""
    lose_wakeups: float
    actions: Mapping[str, float]
    incidents: Mapping[str, float]
    endings: Mapping[str, float]

    @classmethod
    def of(cls, rng: random.Random) -> Profile:
        """Draw a profile from a seeded random source."""
        return cls(
            workers=rng.randint(1, 4),
            pools=rng.choice(POOLS),
            slots=rng.randint(1, 4),
            prefetch=rng.choice((None, None, None, 3)),
            quota=rng.choice((None, None, None, 1, 2)),
            batches=rng.choice(((1, 1, 2, 4), (1, 1, 2, 4), (1, 1, 15))),
            queues={queue: rng.choice(KINDS) for queue in QUEUES},
            fault_rate=rng.choice((0.0, 0.0, 0.02, 0.1)),
            listens=rng.random() < LISTEN_CHANCE,
            lose_wakeups=rng.choice((0.0, 0.2)),
            actions=_vary(ACTIONS, REQUIRED, rng),
            incidents=_vary(INCIDENTS, {"nothing"}, rng),
            endings=_vary(ENDINGS, {"succeed"}, rng),
        )

    def endings_in(self, pool: PoolKind) -> dict[str, float]:
        """The weights of the task endings that are possible in this pool."""
        possible = ENDINGS_OF[pool]
        return {name: weight for name, weight in self.endings.items() if name in possible}


def _vary(
    weights: Mapping[str, float], required: frozenset[str] | set[str], rng: random.Random
) -> dict[str, float]:
    """Omit a few optional entries at random, and scale the weights of the others."""
    return {
        name: weight * rng.choice(REQUIRED_SCALES if name in required else OPTIONAL_SCALES)
        for name, weight in weights.items()
        if name in required or rng.random() < KEEP_OPTIONAL_CHANCE
    }
