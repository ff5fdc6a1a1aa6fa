"""Track the deliveries that a hook has taken instead of the pool."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from taskmq.transport import Delivery, Settlement

from .inbox import Inbox

__all__ = ["HookDeliveries", "Take"]

Take = Callable[[Sequence[Delivery]], Collection[Delivery]]
"""Offers deliveries to the hooks; gives those that they take (`taskmq.hooks.WorkerHook.take`)."""


class HookDeliveries:
    """At most ``most`` at once, if nobody reserves more than `room` allows. Everything but the
    inbox belongs to the loop's thread."""

    def __init__(self, inbox: Inbox, take: Take | None = None, most: int = 0) -> None:
        self._inbox = inbox
        self._take = take
        self._most = most
        self._held: dict[int, Delivery] = {}  # by identity, as the keeper has them

    def __len__(self) -> int:
        return len(self._held)

    def room(self, wanted: int) -> int:
        """How many of ``wanted`` deliveries may be reserved."""
        return max(0, min(wanted, self._most - len(self._held))) if self._held else wanted

    def sift(self, deliveries: Sequence[Delivery]) -> Sequence[Delivery]:
        """Offer deliveries to the hooks; return those that no hook takes."""
        taken = self._take(deliveries) if self._take else ()
        if not taken:
            return deliveries
        theirs = {id(delivery): delivery for delivery in taken}
        self._held.update(theirs)
        return [delivery for delivery in deliveries if id(delivery) not in theirs]

    def settled(self) -> list[Settlement]:
        """Remove and return the hooks' settlements, except those whose lease was lost."""
        return [one for one in self._inbox.take_settled() if self.drop(one.delivery)]

    def started(self) -> list[Delivery]:
        """Remove and return the deliveries that a hook handed back to run."""
        return [one for one in self._inbox.take_started() if self.drop(one)]

    def drop(self, delivery: Delivery) -> bool:
        """Hold it no more; whether it was held."""
        return self._held.pop(id(delivery), None) is not None

    def drop_all(self) -> list[Delivery]:
        """Remove and return all held deliveries."""
        held, self._held = list(self._held.values()), {}
        return held
