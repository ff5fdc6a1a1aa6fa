"""Reach a lock timeout soon, without a short timeout that a slow statement could hit first."""

import time
from types import SimpleNamespace

from tests.waiting import PATIENCE

from taskmq.transports.postgres import database


def hasten_lock_timeouts(monkeypatch):
    """Each pause between two attempts at a lock counts as a quarter of `PATIENCE`."""
    skipped = []

    def sleep(seconds):
        time.sleep(seconds)
        skipped.append(PATIENCE / 4)

    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + sum(skipped), sleep=sleep)
    monkeypatch.setattr(database, "time", clock)
    monkeypatch.setattr(database, "SECONDS_TO_DIAGNOSE", PATIENCE)
