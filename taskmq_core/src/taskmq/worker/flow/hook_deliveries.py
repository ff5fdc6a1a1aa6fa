"""Track the deliveries that a hook has taken instead of the pool."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from taskmq.transport import Delivery, Settlement
from taskmq.worker.inbox import Inbox

__all__ = ["HookDeliveries", "Take"]

Take = Callable[[Sequence[Delivery]], Collection[Delivery]]
"""Offers deliveries to the hooks and returns those taken (`taskmq.hooks.WorkerHook.take`)."""


class HookDeliveries:
    """Holds at most ``limit`` deliveries, provided that the loop reserves no more than `room`
    allows. Only the loop's thread may use it; hooks reach it through the inbox.
    """

    def __init__(self, inbox: Inbox, take: Take | None = None, limit: int = 0) -> None:
        self._inbox = inbox
        self._take = take
        self._limit = limit
        self._held: dict[int, Delivery] = {}  # keyed by identity, as in `LeaseKeeper`

    def __len__(self) -> int:
        return len(self._held)

    def room(self, wanted: int) -> int:
        """How many of ``wanted`` deliveries may be reserved."""
        return max(0, min(wanted, self._limit - len(self._held))) if self._held else wanted

    def offer(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """Offer deliveries to the hooks; return those that no hook takes."""
        taken = self._take(deliveries) if self._take else ()
        if not taken:
            return deliveries
        taken_by_id = {id(delivery): delivery for delivery in taken}
        self._held.update(taken_by_id)
        return [delivery for delivery in deliveries if id(delivery) not in taken_by_id]

    def settled(self) -> list[Settlement]:
        """Remove and return the hooks' settlements, except those whose lease was lost."""
        return [each for each in self._inbox.take_settled() if self.drop(each.delivery)]

    def started(self) -> list[Delivery]:
        """Remove and return the deliveries that a hook handed back to run."""
        return [each for each in self._inbox.take_started() if self.drop(each)]

    def drop(self, delivery: Delivery) -> bool:
        """Remove a delivery; return whether it was held."""
        return self._held.pop(id(delivery), None) is not None

    def drop_all(self) -> list[Delivery]:
        """Remove and return all held deliveries."""
        held, self._held = list(self._held.values()), {}
        return held
