"""`Singleton`: the options of celery-singleton, on unique jobs."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from datetime import timedelta
from typing import Any, ClassVar

from msgspec.structs import replace

from taskmq import Result, Task
from taskmq.base.introspection.signatures import signature_of
from taskmq.call import Call
from taskmq.errors import ConfigError, TaskmqError

from .app import ConvertedApp

__all__ = ["DuplicateTaskError", "Singleton"]


class DuplicateTaskError(TaskmqError):
    """The unfinished job ``task_id`` has the same arguments as a new call."""

    def __init__(self, message: str, task_id: str = "") -> None:
        super().__init__(message)
        self.task_id = task_id


class Singleton(Task[..., Any]):
    """A base class: while a job is unfinished, a call with the same arguments returns that job.

    ``unique_on`` names the parameters to compare. With ``raise_on_duplicate``, such a call raises
    `DuplicateTaskError`. A job older than ``lock_expiry`` seconds no longer counts. These two
    apply to single submits, and default to the app's ``singleton_…`` settings.

    >>> @app.task(base=Singleton, unique_on=["shop"])
    ... def reindex(shop, reason): ...
    """

    unique = "{{arguments}}"  # `_unique_key` takes its place.
    unique_until = "finished"
    unique_on: ClassVar[str | Sequence[str] | None] = None
    raise_on_duplicate: ClassVar[bool | None] = None
    lock_expiry: ClassVar[float | None] = None
    _extra_options = ("lock_expiry", "raise_on_duplicate", "unique_on")

    def submit_call(self, call: Call[Any], *, connection: object | None = None) -> Result[Any]:
        result = super().submit_call(call, connection=connection)
        if not result.created and self._has_expired(result):
            call = replace(call, excluded=(*call.excluded, result.id))
            result = super().submit_call(call, connection=connection)
        if not result.created and self._option("raise_on_duplicate", self.raise_on_duplicate):
            raise DuplicateTaskError(f"{self.name}: job {result.id} is unfinished", result.id)
        return result

    def _has_expired(self, holder: Result[Any]) -> bool:
        expiry = self._option("lock_expiry", self.lock_expiry)
        record = holder.record if expiry else None
        if record is None:
            return False
        seconds = expiry.total_seconds() if isinstance(expiry, timedelta) else float(expiry)
        return self.app._runtime.clock.now() >= record.enqueued_at + seconds

    def _option(self, name: str, own: Any) -> Any:
        if own is None and isinstance(self.app, ConvertedApp):
            return self.app.conf.given(f"singleton_{name}")
        return own

    def _unique_key(self, call: Call[Any]) -> str:
        compared = [call.args, dict(call.kwargs)]
        if self.unique_on:
            names = [self.unique_on] if isinstance(self.unique_on, str) else self.unique_on
            bound = signature_of(self._taskmq_spec.function).bind(*call.args, **call.kwargs)
            bound.apply_defaults()
            if unknown := set(names) - bound.arguments.keys():
                raise ConfigError(f"{self.name}: unique_on names {min(unknown)!r}, not a parameter")
            compared = [bound.arguments[name] for name in names]
        text = json.dumps(compared, sort_keys=True, default=repr)
        return hashlib.sha256(text.encode()).hexdigest()
