"""Apply a task's time limits to jobs that were submitted without any."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from taskmq.jobs.envelope import Limits, limited, limits_of
from taskmq.transport import Delivery

__all__ = ["TimeLimits"]


class TimeLimits:
    """Each of a job's own limits takes precedence. Set by any thread, applied by the loop.

    ``of_app`` is given by an app that leaves its limits to workers. They apply to every task. If a
    soft limit is then later than the hard one, the job is killed at the soft limit, as in Celery.
    """

    def __init__(self, of_app: Limits | None = None) -> None:
        self.by_task: dict[str, Limits] = {}
        self._of_app = of_app or (None, None)
        self._is_left_to_workers = of_app is not None

    @property
    def has_defaults(self) -> bool:
        return bool(self.by_task) or any(self._of_app)

    def set_defaults(self, task: str, limits: Limits) -> None:
        """Set a task's limits, or remove them if both are ``None``."""
        if any(limits):
            self.by_task[task] = limits
        else:
            self.by_task.pop(task, None)

    def apply(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """Return the deliveries with their tasks' default limits filled in."""
        return [self._limited(delivery) for delivery in deliveries]

    def _limited(self, delivery: Delivery) -> Delivery:
        task, own = limits_of(delivery.envelope)
        if all(own):
            return delivery
        defaults = self.by_task.get(task, (None, None))
        soft = own[0] or defaults[0] or self._of_app[0]
        hard = own[1] or defaults[1] or self._of_app[1]
        if soft and hard and soft >= hard:  # A default contradicts the other limit.
            soft, hard = (None, soft) if self._is_left_to_workers else own
        if (soft, hard) == own:
            return delivery
        envelope = limited(delivery.envelope, (soft, hard))
        return msgspec.structs.replace(delivery, envelope=envelope)
