"""Recognize a form that is sent twice, by a second click or a reload."""

from __future__ import annotations

import hashlib
import threading
from collections.abc import Callable, Mapping

from .outcome import Outcome

__all__ = ["RepeatGuard"]

MAX_REMEMBERED = 10_000


class RepeatGuard:
    """Each rendering of a page gives its forms a new ``once`` field. Thread-safe."""

    def __init__(self) -> None:
        self._sent: dict[bytes, None] = {}
        self._lock = threading.Lock()

    def run(self, name: str, form: Mapping[str, object], action: Callable[[], Outcome]) -> Outcome:
        """Run the action, unless the same form has changed something or is being processed."""
        key = hashlib.blake2b(ascii((name, sorted(form.items()))).encode(), digest_size=16).digest()
        with self._lock:
            if key in self._sent:
                return Outcome("Nothing more was changed: this form had been sent already.", 0)
            self._sent[key] = None
            if len(self._sent) > MAX_REMEMBERED:
                del self._sent[next(iter(self._sent))]
        has_changed = False
        try:
            outcome = action()
            has_changed = bool(outcome.count) and outcome.confirm is None
            return outcome
        finally:
            if not has_changed:
                with self._lock:
                    self._sent.pop(key, None)
