"""Settle the deliveries of stream entries, and check that they are still held."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.errors import WorkerLost
from taskmq.jobs.failures import describe
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delivery,
    Nack,
    Release,
    Settled,
    Settlement,
    Transport,
)

from .handoff import needs_store, store_outcomes
from .reader import Reader

__all__ = ["lost_tokens", "settle_entries"]


def lost_tokens(reader: Reader, deliveries: Sequence[Delivery]) -> set[int]:
    """The tokens of the deliveries that another consumer has claimed or acknowledged."""
    held = {each.token: found for each in deliveries if (found := reader.held.get(each.token))}
    owned = {consumer: reader.owned_ids(consumer) for consumer in {c for c, _ in held.values()}}
    return {
        token
        for token, (consumer, entry_id) in held.items()
        if (ids := owned[consumer]) is not None and entry_id not in ids
    }


def settle_entries(
    reader: Reader, settlements: Sequence[Settlement], store: Transport, now: float
) -> dict[int, Settled]:
    """Settle entries of one subscription. Return the statuses other than DONE, by token.

    Raises `TransportError` if the job store fails. No entry has been acknowledged then.
    """
    held = reader.held
    statuses: dict[int, Settled] = {}
    released = []
    # A success needs no check of ownership: the work is done, whoever holds the entry now.
    if others := [each for each in settlements if type(each) is not Ack or each.spawn]:
        lost = lost_tokens(reader, [each.delivery for each in others])
        statuses = dict.fromkeys(lost, Settled.LEASE_LOST)
        valid = held.keys() - lost
        current = [_given_up(each) for each in others if each.delivery.token in valid]
        store_outcomes(store, [each for each in current if needs_store(each)], now)
        released = [
            each
            for each in current
            if isinstance(each, (Release, Defer, Nack)) and not needs_store(each)
        ]
        for token in (*lost, *(each.delivery.token for each in released)):
            del held[token]
    for each in settlements:
        if (entry := held.pop(each.delivery.token, None)) is not None:
            reader.unacked.append(entry[1])
    reader.flush()
    if released:
        reader.release(released)
    return statuses


def _given_up(settlement: Settlement) -> Settlement:
    """An entry whose ``on_failure`` has run fails now. A later claim would report it again."""
    if isinstance(settlement, Nack) and settlement.has_called_hook:
        lost = describe(WorkerLost(settlement.detail))
        return DeadLetter(settlement.delivery, "worker_lost", lost)
    return settlement
