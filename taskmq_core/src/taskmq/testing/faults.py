"""Inject store failures at chosen calls, or at random from a seed.

    plan = FaultPlan(FailAfter("enqueue"), FailBefore("exchange", nth=3))
    transport = FaultyTransport(store, plan)

The first ``enqueue`` is committed, but its caller gets an error. The third ``exchange`` never
reaches the store. All other calls succeed.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

import msgspec

from taskmq.base import late_binding
from taskmq.base.units import Seconds, convert_durations, initially
from taskmq.errors import TransportUnavailable
from taskmq.transport import (
    Delivery,
    Exchange,
    LeaseStatus,
    Listener,
    Reservation,
    Settled,
    Settlement,
    Transport,
)

from .wrapper import TransportWrapper

__all__ = [
    "Delay",
    "FailAfter",
    "FailBefore",
    "Fault",
    "FaultPlan",
    "FaultyTransport",
    "LoseLeases",
    "LoseWakeup",
    "Plan",
    "RandomFaults",
]

R = TypeVar("R")

EXTEND, WAIT = "extend", "wait"
UNRELIABLE = ("enqueue", "exchange", "settle", "reserve", "extend", "register", "unpark")
"""The default operations of `RandomFaults`: the calls that producers and workers depend on."""


@dataclass(frozen=True)
class Fault:
    """A fault on ``times`` consecutive calls of an operation, starting at call ``nth`` (from 1).

    Operations are named after the transport's methods.
    """

    operation: str
    nth: int = 1
    times: int = 1

    def strikes(self, call: int) -> bool:
        """Whether the fault applies to this call."""
        return self.nth <= call < self.nth + self.times


@dataclass(frozen=True)
class FailBefore(Fault):
    """The caller sees `TransportUnavailable`; the store was not reached."""


@dataclass(frozen=True)
class FailAfter(Fault):
    """The store commits the call, but the caller gets `TransportUnavailable`."""


@dataclass(frozen=True)
class Delay(Fault):
    """The call takes ``seconds`` longer."""

    seconds: Seconds = initially(1.0)

    def __post_init__(self) -> None:
        convert_durations(self, "seconds", label="Delay.")


@dataclass(frozen=True)
class LoseLeases(Fault):
    """The nth ``extend`` reports every lease as lost, and their settlements are refused.

    In the store the leases last until they expire, as if another worker held the jobs.
    """

    operation: str = EXTEND


@dataclass(frozen=True)
class LoseWakeup(Fault):
    """The nth wake-up of a listener's ``wait`` is dropped."""

    operation: str = WAIT


class Plan(Protocol):
    """Chooses the fault, if any, for each call. Thread-safe."""

    def strike(self, operation: str) -> Fault | None:
        """Count a call of ``operation`` and return its fault, if any."""


class FaultPlan:
    """A fixed list of faults. ``struck`` lists those that were injected, in order."""

    def __init__(self, *faults: Fault) -> None:
        self.struck: list[Fault] = []
        self._faults = faults
        self._calls: Counter[str] = Counter()
        self._lock = threading.Lock()

    def strike(self, operation: str) -> Fault | None:
        with self._lock:
            self._calls[operation] += 1
            call = self._calls[operation]
            for fault in self._faults:
                if fault.operation == operation and fault.strikes(call):
                    self.struck.append(fault)
                    return fault
        return None

    def calls(self, operation: str) -> int:
        """The number of calls of an operation so far."""
        with self._lock:
            return self._calls[operation]


class RandomFaults:
    """Fails each call of ``operations`` with probability ``rate``, before or after it commits.

    The same seed and calls give the same faults. ``rate`` may be changed at any time; 0 disables
    the faults.
    """

    def __init__(
        self, seed: int, *, rate: float = 0.05, operations: Collection[str] = UNRELIABLE
    ) -> None:
        self.rate = rate
        self.struck: list[Fault] = []
        self._operations = frozenset(operations)
        self._calls: Counter[str] = Counter()
        self._random = random.Random(seed)
        self._lock = threading.Lock()

    def strike(self, operation: str) -> Fault | None:
        with self._lock:
            self._calls[operation] += 1
            if operation not in self._operations or self._random.random() >= self.rate:
                return None
            kind = self._random.choice((FailBefore, FailAfter))
            fault = kind(operation, nth=self._calls[operation])
            self.struck.append(fault)
            return fault


class FaultyTransport(TransportWrapper):
    """A transport wrapper that injects the faults of a plan.

    ``sleep`` performs each `Delay`; pass ``clock.advance`` when using a fake clock.
    """

    def __init__(
        self, inner: Transport, plan: Plan, *, sleep: Callable[[float], object] = late_binding.sleep
    ) -> None:
        super().__init__(inner)
        self._plan = plan
        self._sleep = sleep
        self._lost: set[tuple[str, int]] = set()

    def around(self, operation: str, call: Callable[[], R]) -> R:
        return self._inject(self._plan.strike(operation), operation, call)

    def _inject(self, fault: Fault | None, operation: str, call: Callable[[], R]) -> R:
        if isinstance(fault, Delay):
            self._sleep(fault.seconds)
        elif isinstance(fault, FailBefore):
            raise TransportUnavailable(f"injected fault: {operation} did not reach the store")
        result = call()
        if isinstance(fault, FailAfter):
            raise TransportUnavailable(f"injected fault: the answer to {operation} was lost")
        return result

    # -- lost leases ---------------------------------------------------------------------------

    def extend(self, deliveries: Sequence[Delivery], lease: float) -> list[LeaseStatus]:
        fault = self._plan.strike(EXTEND)
        if isinstance(fault, LoseLeases):
            self._lost.update(_key(delivery) for delivery in deliveries)
        held = [delivery for delivery in deliveries if _key(delivery) not in self._lost]
        answers = self._inject(fault, EXTEND, lambda: self.inner.extend(held, lease))
        return self._fill_in(deliveries, answers, LeaseStatus.LOST)

    def check(self, deliveries: Sequence[Delivery]) -> list[LeaseStatus]:
        held = [delivery for delivery in deliveries if _key(delivery) not in self._lost]
        return self._fill_in(deliveries, super().check(held), LeaseStatus.LOST)

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        if not self._lost:
            return super().exchange(settlements, reservation)
        answer = super().exchange(self._not_lost(settlements), reservation)
        return msgspec.structs.replace(answer, settled=self._settled(settlements, answer.settled))

    def settle(self, settlements: Sequence[Settlement]) -> Sequence[Settled]:
        return self._settled(settlements, super().settle(self._not_lost(settlements)))

    def _not_lost(self, settlements: Sequence[Settlement]) -> list[Settlement]:
        return [each for each in settlements if _key(each.delivery) not in self._lost]

    def _settled(
        self, settlements: Sequence[Settlement], answers: Sequence[Settled]
    ) -> list[Settled]:
        return self._fill_in([each.delivery for each in settlements], answers, Settled.LEASE_LOST)

    def _fill_in(self, deliveries: Sequence[Delivery], answers: Sequence[R], lost: R) -> list[R]:
        """Return an answer for each delivery: ``lost`` if it is lost, else the store's answer."""
        rest = iter(answers)
        return [lost if _key(each) in self._lost else next(rest) for each in deliveries]

    # -- lost wake-ups -------------------------------------------------------------------------

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        return _FaultyListener(super().listen(queues, jobs, kinds), self._plan)


class _FaultyListener:
    """A listener that drops wake-ups as the plan says. An explicit ``wake`` is never dropped."""

    def __init__(self, inner: Listener, plan: Plan) -> None:
        self._inner = inner
        self._plan = plan
        self._woken = False

    def clear(self) -> None:
        self._woken = False
        self._inner.clear()

    def wait(self, timeout: float | None) -> bool:
        end = None if timeout is None else time.monotonic() + timeout
        while self._inner.wait(None if end is None else max(0.0, end - time.monotonic())):
            if self._woken or not isinstance(self._plan.strike(WAIT), LoseWakeup):
                return True
            self._inner.clear()
            if self._woken:  # `wake` was called between the check above and the clear
                return True
        return False

    def call_back(self, on_change: Callable[[], None]) -> bool:
        return False  # force the caller to use `wait`, where wake-ups are dropped

    def wake(self) -> None:
        self._woken = True
        self._inner.wake()

    def close(self) -> None:
        self._inner.close()


def _key(delivery: Delivery) -> tuple[str, int]:
    return delivery.job_id, delivery.token
