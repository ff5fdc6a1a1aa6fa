"""Match steps that share a name to their records, if they come in another order than before.

Arguments may differ between runs, as a timestamp does. So a step takes another record only if that
fits its arguments better than the one at its own occurrence.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping

from taskmq.errors import StepError
from taskmq.transport.documents.step_records import Step

from .definitions import Invocation
from .inputs import split_digests

__all__ = ["Matcher"]


class Matcher:
    """``steps`` are the records of earlier runs."""

    def __init__(self, steps: Mapping[str, Step]) -> None:
        self._lock = threading.Lock()
        self._first_caller: int | None = None
        self._steps = {
            key: step for key, step in steps.items() if step.inputs and step.kind != "iterate"
        }
        self._by_inputs: dict[tuple[str, bytes | None], list[str]] = {}
        self._by_part: dict[tuple[str, tuple[int, bytes]], list[str]] = {}
        self._concurrent = {_group_of(key) for key, step in steps.items() if step.is_concurrent}
        self._taken: dict[str, Invocation] = {}
        self._moved: dict[str, str] = {}
        """For a key whose record another call has taken: the key that this call has left."""

    def is_concurrent(self, call: Invocation) -> bool:
        """Whether another thread or asyncio task has made the first call of this run."""
        if self._first_caller is None:
            self._first_caller = call.caller
        return call.caller != self._first_caller

    def match(self, key: str, call: Invocation) -> str:
        """The key that this call had in earlier runs, or else a free one. Raises `StepError` if a
        concurrent call was given its record."""
        if not self._steps:
            return key
        with self._lock:
            while key in self._moved:
                key = self._moved[key]
            own, found = self._steps.get(key), key
            if own is None or own.inputs != call.inputs:
                found = self._choose(key, call, self._better_fits(key, own, call))
            if found != key:
                self._moved[found] = key
            if found in self._steps:
                self._taken[found] = call
            return found

    def _better_fits(self, key: str, own: Step | None, call: Invocation) -> list[str]:
        """The records that fit the call better than ``own``, best first."""
        group = _group_of(key)
        is_concurrent = self.is_concurrent(call) or group in self._concurrent
        if own is None and not is_concurrent:  # the missing record is that of a step that raised
            return []
        self._index()
        exact = self._by_inputs.get((group, call.inputs), [])
        if exact or own is None or not is_concurrent:
            return exact
        parts = split_digests(call.inputs)
        fitting = parts & split_digests(own.inputs)
        others = {
            other for part in parts - fitting for other in self._by_part.get((group, part), ())
        }
        fits = {other: self._fit(other, call) for other in sorted(others)}
        return sorted((k for k, fit in fits.items() if fit > fitting), key=lambda k: -len(fits[k]))

    def _choose(self, key: str, call: Invocation, better: list[str]) -> str:
        for other in better:
            if other not in self._taken:
                return other
        for other in better:
            taker = self._taken[other]
            if taker.caller != call.caller and self._fit(other, taker) < self._fit(other, call):
                name = self._steps[other].name
                raise StepError(
                    f"concurrent steps are named {name!r}, and one was given the recorded value of "
                    f'another. Give each its own name, as in f"{name} {{customer_id}}"'
                )
        return key

    def _fit(self, key: str, call: Invocation) -> set[tuple[int, bytes]]:
        return split_digests(call.inputs) & split_digests(self._steps[key].inputs)

    def _index(self) -> None:
        for key, step in () if self._by_inputs else self._steps.items():
            self._by_inputs.setdefault((_group_of(key), step.inputs), []).append(key)
            for part in split_digests(step.inputs):
                self._by_part.setdefault((_group_of(key), part), []).append(key)


def _group_of(key: str) -> str:
    """A key without its occurrence."""
    kind, label, _, name = key.split(":", 3)
    return f"{kind}:{label}:{name}"
