"""Apply a task's time limits to jobs that were submitted without any."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from taskmq.envelope import Limits, limited, limits_of
from taskmq.transport import Delivery

__all__ = ["TimeLimits"]


class TimeLimits:
    """Each of a job's own limits takes precedence. Set by any thread, applied by the loop."""

    def __init__(self) -> None:
        self._of: dict[str, Limits] = {}

    def keep(self, task: str, limits: Limits) -> None:
        """Set a task's limits, or remove them if both are ``None``."""
        if any(limits):
            self._of[task] = limits
        else:
            self._of.pop(task, None)

    def apply(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """The same, with limits."""
        return [self._limited(delivery) for delivery in deliveries] if self._of else deliveries

    def _limited(self, delivery: Delivery) -> Delivery:
        task, own = limits_of(delivery.envelope)
        kept = self._of.get(task)
        if kept is None or all(own):
            return delivery
        soft, hard = own[0] or kept[0], own[1] or kept[1]
        if soft and hard and soft >= hard:  # one is its own: the other would contradict it
            soft, hard = own
        if (soft, hard) == own:
            return delivery
        envelope = limited(delivery.envelope, (soft, hard))
        return msgspec.structs.replace(delivery, envelope=envelope)
