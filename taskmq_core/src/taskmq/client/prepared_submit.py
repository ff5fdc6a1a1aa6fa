"""Encode jobs now, and store them once a transaction has committed."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from taskmq.base.deadlines import within
from taskmq.call import Call
from taskmq.errors import TransportUnavailable
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued, known_capabilities
from taskmq.transport.earlier_jobs import check_known

from .buffered_calls import with_newest_arguments
from .capability_checks import check_jobs
from .enqueue import store_jobs

if TYPE_CHECKING:
    from .runtime import Runtime

__all__ = ["PreparedSubmit"]

_prepared: WeakValueDictionary[str, PreparedSubmit] = WeakValueDictionary()
"""By job id. A transaction keeps its submits alive until it ends."""


class PreparedSubmit:
    """A bad call fails here, inside the transaction, and later changes to its arguments have no
    effect. Middleware sees the submit here too, in its caller's context."""

    def __init__(self, runtime: Runtime, calls: Sequence[Call[Any]]) -> None:
        self._runtime = runtime
        self.calls = calls = runtime.before_submit(calls)
        try:
            self.sealed = runtime.envelope_builder.seal_many(calls, runtime.clock.now())
            check_jobs(self.sealed, runtime.store_name, known_capabilities(runtime.transport))
            if any(call.with_.after for call in calls):
                with suppress(TransportUnavailable), within(runtime.config.publish_timeout):
                    check_known(self.sealed, self._pending, runtime.job_store)
        except BaseException as error:
            runtime.middleware.on_submit_error(calls, error)
            raise
        ids = [job.envelope.id for job in self.sealed]
        _prepared.update(dict.fromkeys(ids, self))
        runtime.middleware.after_submit(calls, ids)

    def _pending(self, ids: Sequence[str]) -> list[str]:
        spool = self._runtime.spool
        return [one for one in ids if one in _prepared or (spool and spool.file.holds_any([one]))]

    def store(self) -> Sequence[Enqueued]:
        """Store the jobs, outside of any transaction."""
        runtime = self._runtime
        sealed: Sequence[Sealed] = self.sealed
        with (
            suppress(TransportUnavailable),
            within(runtime.config.publish_timeout),
        ):  # it may be spooled
            sealed = with_newest_arguments(runtime.transport, sealed)
        return store_jobs(runtime, sealed, runtime.clock.now(), None)
