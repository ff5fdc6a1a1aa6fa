"""Receipts, which make a write safe to repeat when its reply was lost.

A writer borrows a key and stores a random tag under it, atomically with the write. A repeat finds
its tag there and writes nothing. After a reply, the next write reuses the key, so a process needs
one key per concurrent writer and none per message. After no reply, the key stays with that write:
the first attempt may still arrive after its repeat.
"""

from __future__ import annotations

import os
import threading
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from typing import NamedTuple

__all__ = [
    "CANCELLED",
    "RECEIPT_TTL",
    "Receipt",
    "any_unanswered",
    "forget",
    "keep_for_repeat",
    "new_receipt",
    "receipt_for",
    "release",
    "unanswered",
]

RECEIPT_TTL = 600
"""Seconds for which the server recognizes a repeat."""
MAX_UNANSWERED = 1000
CANCELLED = ":cancelled"
"""The suffix of a key whose tag stops a write as its receipt would; see repeats.py."""


class Receipt(NamedTuple):
    name: str
    """The key, within a namespace."""
    tag: str
    is_repeat: bool


class _State:
    def __init__(self) -> None:
        self.free: deque[str] = deque()
        self.unanswered: dict[Hashable, Receipt] = {}
        self.lock = threading.RLock()  # the finalizer of an abandoned coroutine may take it


_state = _State()


def _reset() -> None:
    global _state  # a forked child must not share its parent's keys
    _state = _State()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset)


class receipt_for:  # noqa: N801  # used like a statement
    """A ``with`` block for one attempt of a write. It gives a new receipt, or that of an earlier
    attempt that raised.

    ``identify(*args)`` returns a small value that is equal for repeats of a write, and for nothing
    else. It is called only while some write is unanswered.
    """

    __slots__ = ("_args", "_identify", "_receipt")

    def __init__(self, identify: Callable[..., Hashable], *args: object) -> None:
        self._identify, self._args = identify, args

    def __enter__(self) -> Receipt:
        kept = _state.unanswered
        earlier = kept.pop(self._identify(*self._args), None) if kept else None
        self._receipt = earlier or new_receipt()
        return self._receipt

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            keep_for_repeat(self._identify(*self._args), self._receipt)
        elif not self._receipt.is_repeat:
            release(self._receipt)


def new_receipt() -> Receipt:
    """A receipt for a first attempt. Follow it with `release` or `keep_for_repeat`."""
    try:
        name = _state.free.pop()
    except IndexError:
        name = f"receipt:{os.urandom(8).hex()}"
    return Receipt(name, os.urandom(8).hex(), False)


def release(receipt: Receipt) -> None:
    """The first attempt was answered, so its key can be reused."""
    _state.free.append(receipt.name)


def keep_for_repeat(identity: Hashable, receipt: Receipt) -> None:
    """Give the receipt to the next `receipt_for` with this identity."""
    state = _state
    with state.lock:
        state.unanswered[identity] = receipt._replace(is_repeat=True)
        for oldest in list(state.unanswered)[:-MAX_UNANSWERED]:
            state.unanswered.pop(oldest, None)


def any_unanswered() -> bool:
    return bool(_state.unanswered)


def unanswered(identities: Iterable[Hashable]) -> list[Receipt | None]:
    """The receipts from `keep_for_repeat`."""
    return list(map(_state.unanswered.get, identities))


def forget(identities: Iterable[Hashable]) -> None:
    """These writes have been answered."""
    for identity in identities:
        _state.unanswered.pop(identity, None)
