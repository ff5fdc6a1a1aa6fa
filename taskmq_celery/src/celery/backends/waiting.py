"""Wait for results by polling."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from celery._bridge.results import fallback
from celery.exceptions import ImproperlyConfigured
from celery.result import AsyncResult, ResultSet
from celery.result.polling import FIRST_PAUSE, SHORT_TIMEOUT, poll
from taskmq_celery.wire.mode import is_in_process

from .payloads import Payloads

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("EngineWaits", "SyncBackendMixin")


class EngineWaits:
    """Waiting that also finds the outcomes which no worker could write to the backend."""

    app: Celery
    asks_engine = False
    supports_native_join: bool
    get_many: Callable[..., Iterator[Any]]
    READY_STATES: frozenset[str]
    get_task_meta: Callable[..., dict[str, Any]]

    def _polls_both(self, task_ids: Iterable[str]) -> bool:
        """Whether these tasks' outcomes may be in the engine as well as in the backend."""
        if not self.asks_engine:
            return False
        if not is_in_process(self.app.conf):
            return True
        return all(fallback.is_known(self.app, each) for each in task_ids)

    def _finished_anywhere(
        self, task_ids: list[str], *, in_engine: bool = True
    ) -> dict[str, dict[str, Any]]:
        """The results of finished tasks: the backend's, or else the engine's."""
        # The engine comes first, since workers write the backend first.
        found = fallback.ended_among(self.app, task_ids) if in_engine else {}
        if len(task_ids) > 1:
            return found | dict(self.get_many(task_ids, interval=0, max_iterations=1))
        meta = self.get_task_meta(task_ids[0])
        return {task_ids[0]: meta} if meta["status"] in self.READY_STATES else found

    def read_finished(self, task_ids: list[str], *, in_engine: bool) -> dict[str, dict[str, Any]]:
        """The records of the tasks that have finished. It does not wait for the others."""
        found = fallback.ended_among(self.app, task_ids) if in_engine and self.asks_engine else {}
        if self.supports_native_join and len(task_ids) > 1:
            return found | dict(self.get_many(task_ids, interval=0, max_iterations=1))
        metas = {task_id: self.get_task_meta(task_id) for task_id in task_ids}
        return found | {k: meta for k, meta in metas.items() if meta["status"] in self.READY_STATES}

    def _poll_both(
        self,
        task_ids: Iterable[str],
        timeout: float | None,
        interval: float,
        on_interval: Callable[[], Any] | None,
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Poll the backend and the engine. If engine lookups are rate-limited, most polls skip
        it."""
        is_rate_limited = fallback.lookup_interval(self.app) > 0
        schedule, is_first = fallback.Schedule(), True

        def finished(ids: list[str]) -> dict[str, dict[str, Any]]:
            nonlocal is_first
            in_engine, is_first = is_first or not is_rate_limited or schedule.take_turn(), False
            return self._finished_anywhere(ids, in_engine=in_engine)

        timing = timeout, interval, on_interval
        return poll(self.app, finished, task_ids, *timing, wakeups=not is_rate_limited)


class SyncBackendMixin(EngineWaits):
    """Waits for results on backends that must be polled."""

    _ensure_not_eager: Callable[[], None]
    _pause: Callable[[float, float | None, float], float]

    def iter_native(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,
        on_message: Callable[..., Any] | None = None,
        on_interval: Callable[[], Any] | None = None,
    ) -> Iterator[tuple[Any, Any]]:
        """Yield the id and record of each member as it finishes. Nested groups are yielded
        immediately."""
        self._ensure_not_eager()
        members: dict[Any, list[Any]] = {}
        for each in result.results:
            if isinstance(each, ResultSet):
                yield getattr(each, "id", None), each.results
            elif isinstance(each, AsyncResult) and each._cache is not None:
                yield each.id, each._cache
            else:
                members.setdefault(each.id, []).append(each)
        if not members:
            return
        if on_message is None and self._polls_both(members):
            finished = self._poll_both(members, timeout, interval, on_interval)
        else:
            finished = self.get_many(
                set(members),
                timeout=timeout,
                interval=interval,
                no_ack=no_ack,
                on_message=on_message,
                on_interval=on_interval,
            )
        for task_id, meta in finished:
            for each in members.get(task_id, ()) if isinstance(self, Payloads) else ():
                each._maybe_set_cache(dict(meta))
            yield task_id, meta

    def wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,
        on_message: Callable[..., Any] | None = None,
        on_interval: Callable[[], Any] | None = None,
        callback: Callable[..., Any] | None = None,
        propagate: bool = True,
    ) -> Any:
        """Wait for a result, then return its value or raise its error."""
        self._ensure_not_eager()
        if on_message is not None:
            raise ImproperlyConfigured("Backend does not support on_message callback")
        is_patient = timeout is None or timeout >= SHORT_TIMEOUT
        if self.asks_engine and is_patient and isinstance(result, AsyncResult):
            # A poll right after the publish finds nothing, and delays the one that would.
            pause = result._checked_at + FIRST_PAUSE - time.monotonic()
            if pause > 0:
                time.sleep(pause)
        meta = self.wait_for(
            result.id, timeout=timeout, interval=interval, on_interval=on_interval, no_ack=no_ack
        )
        if not meta:
            return None
        result._maybe_set_cache(meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def wait_for(
        self,
        task_id: str,
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,
        on_interval: Callable[[], Any] | None = None,
    ) -> dict[str, Any]:
        """Block until a task finishes, and return its record. Raises `TimeoutError`."""
        self._ensure_not_eager()
        if self._polls_both([task_id]):
            return dict(self._poll_both([task_id], timeout, interval, on_interval))[task_id]
        waited = 0.0
        while True:
            meta = self.get_task_meta(task_id)
            if meta["status"] in self.READY_STATES:
                return meta
            if on_interval is not None:
                on_interval()
            waited += self._pause(waited, timeout, interval)

    def add_pending_result(self, result: Any, weak: bool = False) -> Any:
        """Do nothing: polling needs no subscription."""
        return result

    def remove_pending_result(self, result: Any) -> Any:
        """Do nothing: polling needs no subscription."""
        return result

    @property
    def is_async(self) -> bool:
        """Whether the backend pushes results."""
        return False
