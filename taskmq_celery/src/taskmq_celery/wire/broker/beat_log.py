"""Let several beats agree on each run, through a queue of the broker.

The queue has the last run of each entry, and claims on the next. A beat appends its claim, and
sends the task only if no other claim on that run is there.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TypeVar

import msgspec

from taskmq.jobs.documents import Document, DocumentChange

from .admin import BrokerAdmin
from .drivers.base import BEAT_QUEUE, Driver, NotPermitted
from .fetched import Fetched, json_message

__all__ = ["BeatLog"]

T = TypeVar("T")

NOT_SHARED = "Beats cannot agree on their runs at present, so each sends all, as with Celery: %s"
PAUSE_FACTOR = 20
"""A failed call is not repeated for this many times its duration, so timeouts delay few runs."""
CLAIM_TTL = 30.0
"""Seconds after which an unsent run's claim expires, so that another beat sends it."""


class _Claim(msgspec.Struct, tag=True):
    key: str
    owner: str
    until: float


class _LastRun(msgspec.Struct, tag=True):
    document: Document
    at: float


_decode = msgspec.json.Decoder(_Claim | _LastRun).decode


class BeatLog:
    """Has the methods of `taskmq.transport.Documents`. `claim` guards writes, not revisions."""

    def __init__(self, admin: BrokerAdmin) -> None:
        self._admin = admin
        self._owner = uuid.uuid4().hex
        self._retry_at = 0.0
        self.is_supported = admin.kind.revocation_interval is not None

    def documents(self, kind: str, names: Sequence[str] | None = None) -> list[Document]:
        entries: list[_Claim | _LastRun] = self._try(_read, [])
        runs = [entry for entry in entries if isinstance(entry, _LastRun)]
        return [run.document for run in runs if names is None or run.document.name in names]

    def write(self, changes: Sequence[DocumentChange]) -> list[bool]:
        def append(driver: Driver) -> None:
            for change in changes:
                data = change.data or b""
                run = Document(
                    kind=change.kind, name=change.name, data=data, revision=change.revision
                )
                _append(driver, _LastRun(run, time.time()))

        self._try(append, None)
        return [True] * len(changes)

    def claim(self, key: str) -> bool:
        """Whether this beat is the one to send the run ``key``."""
        return self._try(partial(self._claim, key), True)

    def _claim(self, key: str, driver: Driver) -> bool:
        """A loser withdraws its claim."""
        _append(driver, _Claim(key, self._owner, time.time() + CLAIM_TTL))
        with _entries(driver) as entries:
            claims = {m: e for m, e in entries.items() if isinstance(e, _Claim) and e.key == key}
            own = [message for message, claim in claims.items() if claim.owner == self._owner]
            if len(own) < len(claims):
                for message in own:
                    driver.remove(message)
        return len(own) == len(claims)

    def _try(self, call: Callable[[Driver], T], default: T) -> T:
        """Without its queue, this beat sends every run, as Celery's does."""
        if time.monotonic() < self._retry_at:
            return default
        began = time.monotonic()
        with self._admin.driver() as driver:
            try:
                return call(driver)
            except NotPermitted as error:
                driver.warn_once(NOT_SHARED, error)
        now = time.monotonic()
        self._retry_at = now + (now - began) * PAUSE_FACTOR
        return default


def _read(driver: Driver) -> list[_Claim | _LastRun]:
    with _entries(driver) as entries:
        return list(entries.values())


def _append(driver: Driver, entry: _Claim | _LastRun) -> None:
    driver.put(BEAT_QUEUE, json_message(msgspec.to_builtins(entry)))


@contextmanager
def _entries(driver: Driver) -> Iterator[dict[Fetched, _Claim | _LastRun]]:
    """The current entries. Expired claims and superseded runs are deleted."""
    with driver.browse(BEAT_QUEUE) as messages:
        entries = {}
        for message in messages:
            with suppress(msgspec.DecodeError):
                entries[message] = _decode(message.message.body)
        runs = sorted((e for e in entries.values() if isinstance(e, _LastRun)), key=lambda e: e.at)
        latest = {run.document.name: run for run in runs}
        for message, entry in list(entries.items()):
            if isinstance(entry, _Claim):
                is_current = entry.until > time.time()
            else:
                is_current = latest[entry.document.name] is entry
            if not is_current:
                driver.remove(message)
                del entries[message]
        yield entries
