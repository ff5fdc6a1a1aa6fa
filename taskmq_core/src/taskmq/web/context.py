"""The objects that views and actions share, and their validated input."""

from __future__ import annotations

import datetime
import reprlib
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from taskmq.app import App
from taskmq.base.units import parse_past_instant, parse_when, refuse_unix_time
from taskmq.codec.exact_numbers import load_input
from taskmq.errors import ConfigError
from taskmq.records import WorkerRecord
from taskmq.transport import Documents, Transport, keeps_jobs
from taskmq.transport.remote_control import RemoteControl

from .job_data import JobData
from .manual_runs import ManualRuns
from .monitor import CompletedStore, Monitor, ObservedStore
from .sampler import Sampler

__all__ = ["Context", "Fields"]

MAX_DIGITS = 18
MAX_TEXT = 65_536
"""Characters of a field that does not hold JSON."""


@dataclass(frozen=True)
class Context:
    app: App
    sampler: Sampler
    data: JobData
    actions: frozenset[str]
    """The names of the enabled actions."""
    manual_runs: ManualRuns = field(default_factory=ManualRuns)

    @property
    def history(self) -> Documents | None:
        """Where the history is kept; ``None`` if there is neither a job store nor events."""
        if (monitor := self.job_monitor) is not None:
            return monitor.state.history if monitor.source.can_broadcast else None
        return self.app.transport if keeps_jobs(self.app.transport) else None

    @property
    def job_monitor(self) -> Monitor | None:
        """The monitor, if it stands in for a job store."""
        return None if keeps_jobs(self.app.transport) else self.sampler.monitor

    @property
    def jobs(self) -> Transport:
        """Where jobs are searched."""
        monitor, store = self.sampler.monitor, self.app.transport
        if monitor is None:
            return store
        return (CompletedStore if keeps_jobs(store) else ObservedStore)(store, monitor.state)

    @property
    def remote_control(self) -> RemoteControl | None:
        """How Celery workers are commanded."""
        if (ports := self.app._runtime.operator_ports) is not None:
            return ports.remote_control()
        monitor = self.sampler.monitor
        return None if monitor is None else monitor.source.remote_control()

    def queues(self) -> set[str]:
        """The queues of the app, and those that the pages show."""
        return {*self.app.queues(), *(each.queue for each in self.sampler.snapshot().queues)}

    def live_workers(self) -> dict[str, WorkerRecord]:
        """By name, as of now: those in the store, and those that only events report."""
        monitor, now = self.sampler.monitor, self.app._runtime.clock.now()
        observed = [] if monitor is None else monitor.state.workers()
        workers = [*(each.record() for each in observed), *self.app.transport.workers()]
        return {worker.id: worker for worker in workers if not worker.is_stale(now)}


@dataclass(frozen=True)
class Fields:
    """The fields of a query string, form or JSON body. Methods raise `ConfigError`."""

    values: Mapping[str, Any]
    zone: datetime.tzinfo = datetime.timezone.utc
    is_typed: bool = False
    """Whether they come from a form. A program may mean what a person has mistyped."""

    def text(self, name: str) -> str:
        """A field's text; empty if it is absent."""
        return _checked(name, self.values.get(name, ""))

    def required(self, name: str) -> str:
        if not self.text(name):
            raise ConfigError(f"{name} is missing")
        return self.text(name)

    def number(self, name: str) -> int | None:
        """A field's non-negative integer; ``None`` if it is absent."""
        value = self.values.get(name)
        text = str(value) if type(value) is int else self.text(name)
        if text and not (text.isascii() and text.isdigit() and len(text) <= MAX_DIGITS):
            raise ConfigError(f"{name} must be a whole number, got {text!r}")
        return int(text) if text else None

    def is_set(self, name: str) -> bool:
        """Whether a flag is true."""
        return self.values.get(name) in (True, "true")

    def parsed(self, name: str, label: str) -> Any:
        """The JSON in a field's text. An error calls it ``label``."""
        try:
            return load_input(self.values[name])
        except ValueError as error:
            raise ConfigError(f"{label} is not valid JSON: {error}") from None

    def arguments(self, name: str) -> Any:
        """The list ``args`` or the dict ``kwargs``, also as JSON text; empty if it is absent."""
        kind, example = (list, '[1, "a"]') if name == "args" else (dict, '{"name": 1}')
        value = self.values.get(name, kind())
        value = self.parsed(name, name) if isinstance(value, str) else value
        if not isinstance(value, kind):
            raise ConfigError(f"{name} must look like {example}")
        return value

    def ids(self) -> list[str]:
        ids = self.values.get("ids")
        if not isinstance(ids, list) or not ids:
            raise ConfigError("no jobs selected: ids must be a list of at least one job id")
        return list(dict.fromkeys(_checked("each of ids", each) for each in ids))

    def when(self, name: str) -> float | datetime.datetime | None:
        """Seconds from now, also as a number, or an instant; ``None`` if the field is absent."""
        value = self.values.get(name)
        if value is None:
            return None
        if isinstance(value, (int, float)):
            refuse_unix_time(name, value)
            return float(value) if isinstance(value, float) else value
        text = self.text(name).strip()
        return parse_when(name, text, self.zone) if text else None

    def instant(self, name: str, now: float) -> float | None:
        """See `parse_past_instant`."""
        return parse_past_instant(name, self.text(name), now, self.zone)


def _checked(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise ConfigError(f"{name} must be a string, got {reprlib.repr(value)}")
    if len(value) > MAX_TEXT:
        raise ConfigError(f"{name} has {len(value):,} characters; the limit is {MAX_TEXT:,}")
    if "\0" in value or value.encode(errors="replace").decode() != value:
        raise ConfigError(f"{name} must be valid Unicode without NUL characters")
    return value
