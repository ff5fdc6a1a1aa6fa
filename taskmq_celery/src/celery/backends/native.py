"""Read results from the engine's own store.

The engine writes a task's state and result when it settles the job, so workers write nothing
through this class. Application data (`Task.update_state`, saved groups) goes to the same store.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from celery import states
from celery._bridge.app.configured import properly_configured
from celery._bridge.execution.context import is_from_message
from celery._bridge.results import custom_states, progress, records, waiting
from celery._bridge.results.retries import retried
from celery.exceptions import TimeoutError
from celery.result import result_from_tuple
from celery.result.polling import poll
from celery.result.timeouts import effective_timeout
from taskmq_celery.wire.mode import Mode, broker_of, mode_of

from .store_chords import StoreChords

__all__ = ("NativeBackend",)

TASK, GROUP, CHILDREN = "celery.state", custom_states.SAVED_GROUP, "celery.children"
"""The kinds of documents in `custom_states`."""


class NativeBackend(StoreChords):
    """Reads the jobs of the app's store."""

    written_by_worker = asks_engine = False
    supports_autoexpire = True
    supports_native_join = True

    def _get_task_meta_for(self, task_id: str) -> dict[str, Any]:
        with properly_configured():
            meta = retried(lambda: records.meta(self.app, task_id))
            if meta["status"] in self.READY_STATES:
                return meta
            stored = retried(lambda: custom_states.read(self.app, TASK, task_id))
        return meta if stored is None else {**meta, **self.decode_result(stored)}

    get_task_meta_for = _get_task_meta_for

    def wait_for(
        self,
        task_id: str,
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,
        on_interval: Callable[[], Any] | None = None,
    ) -> dict[str, Any]:
        timeout = effective_timeout(self, timeout)
        if not self._can_block([task_id]):
            return dict(self._watch([task_id], timeout, interval, on_interval))[task_id]
        deadline = None if timeout is None else time.monotonic() + timeout
        with properly_configured():
            meta = waiting.wait(
                self.app, task_id, timeout=timeout, interval=interval, on_interval=on_interval
            )
            if meta is None:
                raise TimeoutError("The operation timed out.")
        if meta["status"] in self.READY_STATES:
            return meta
        left = None if deadline is None else max(0.0, deadline - time.monotonic())
        return dict(self._watch([task_id], left, interval, on_interval))[task_id]

    # -- tasks that travel as messages -------------------------------------------------------

    _kept_mode: tuple[int, Mode] | None = None

    @property
    def _mode(self) -> Mode:
        """Each reply asks several times, which is slow if the settings have a source."""
        revision = self.app.conf.revision
        if self._kept_mode is not None and self._kept_mode[0] == revision:
            return self._kept_mode[1]
        with properly_configured():
            mode = mode_of(self.app)
        if mode.has_kombu_consumer:  # On Redis, it also depends on the queues.
            self._kept_mode = revision, mode
        return mode

    def needs_outcome(self, request: Any) -> bool:
        """Whether the tracer has to report this run, beside the engine's record."""
        return is_from_message(request) and (
            bool(request.chain or request.chord) or not self._is_recorded(request)
        )

    def _is_recorded(self, request: Any) -> bool:
        """Whether the engine's record of a run is found under the task's id. A second message with
        that id, a retry or a replacement, may become a job with another."""
        if not is_from_message(request):
            return True
        is_first = not (request.retries or request.replaced_task_nesting)
        return is_first and broker_of(self.app.conf).records_every_job

    def _can_block(self, task_ids: list[str]) -> bool:
        """Whether the engine will wake a caller that waits for these tasks."""
        if not self._mode.sends_task_messages:
            return True
        return not self._mode.sends_canvas_messages and records.are_held(self.app, task_ids)

    def _finished(self, task_ids: Iterable[str]) -> dict[str, dict[str, Any]]:
        """The records of the tasks that have finished."""
        ids = list(task_ids)
        with properly_configured():
            found = records.ended_among(self.app, ids)
            return found | self._stored_outcomes([each for each in ids if each not in found])

    def _stored_outcomes(self, task_ids: list[str]) -> dict[str, dict[str, Any]]:
        """The final states that the application has stored itself."""
        stored = retried(lambda: custom_states.read_many(self.app, TASK, task_ids))
        metas = {task_id: self.decode_result(payload) for task_id, payload in stored.items()}
        return {key: meta for key, meta in metas.items() if meta["status"] in self.READY_STATES}

    def read_finished(self, task_ids: list[str], *, in_engine: bool) -> dict[str, dict[str, Any]]:
        return self._finished(task_ids)

    def _watch(
        self,
        task_ids: Iterable[str],
        timeout: float | None,
        interval: float,
        on_interval: Callable[[], Any] | None,
        on_message: Callable[..., Any] | None = None,
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Poll for tasks that the engine may never see. Raises `TimeoutError`."""
        seen: dict[str, int] = {}

        def finished(ids: list[str]) -> dict[str, dict[str, Any]]:
            found = self._finished(ids)  # first, so that no update comes after the result
            if on_message is not None:
                for payload in retried(lambda: progress.read_new(self.app, ids, seen)):
                    on_message(self.decode_result(payload))
            return found

        for task_id, meta in poll(self.app, finished, task_ids, timeout, interval, on_interval):
            if on_message is not None:
                on_message(meta)
            yield task_id, meta

    # -- children ----------------------------------------------------------------------------

    def keep_children(self, task_id: str, request: Any) -> None:
        """Store the ids of the tasks that a task has sent. The tracer calls it if there are any."""
        if is_from_message(request) and not self._mode.records_every_job:
            return  # they are in the reported outcome
        children = self.encode(self.current_task_children(request))
        with properly_configured():
            custom_states.write(self.app, CHILDREN, task_id, children)

    def get_children(self, task_id: str) -> Any:
        with properly_configured():
            stored = custom_states.read(self.app, CHILDREN, task_id)
        return [] if stored is None else self.decode(stored)

    # -- callbacks ---------------------------------------------------------------------------

    def add_pending_result(self, result: Any, weak: bool = False) -> Any:
        """Track a result that is awaited or has a callback (`AsyncResult.then`)."""
        self._pending_results.concrete.setdefault(result.id, {})[id(result)] = result
        return result

    def remove_pending_result(self, result: Any) -> Any:
        pending = self._pending_results.concrete
        members = pending.get(result.id, {})
        members.pop(id(result), None)
        if not members:
            pending.pop(result.id, None)
        return result

    def wait_for_pending(self, result: Any, **kwargs: Any) -> Any:  # type: ignore[override]  # Celery's signature
        try:
            if kwargs.get("on_message") is None:
                return super().wait_for_pending(result, **kwargs)
            result._maybe_set_cache(dict(self.get_many([result.id], **kwargs))[result.id])
            return result.maybe_throw(kwargs.get("propagate", True), kwargs.get("callback"))
        finally:
            self.remove_pending_result(result)
            self._resolve_others()

    def _resolve_others(self) -> None:
        """After a wait, resolve the other pending results that have finished."""
        pending = self._pending_results.concrete
        if not pending:
            return
        for task_id, meta in self._finished(pending).items():
            for each in list(pending.pop(task_id, {}).values()):
                each._maybe_set_cache(dict(meta))

    # -- many results ------------------------------------------------------------------------

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        interval: float = 0.5,
        no_ack: bool = True,
        on_message: Callable[..., Any] | None = None,
        on_interval: Callable[[], Any] | None = None,
        **kwargs: Any,
    ) -> Iterator[tuple[str, dict[str, Any]]]:
        """Yield the id and record of each task as it finishes. Raises `TimeoutError`."""
        ids, timeout = list(task_ids), effective_timeout(self, timeout)
        if not self._can_block(ids) or on_message is not None:
            yield from self._watch(ids, timeout, interval, on_interval, on_message)
            return
        with properly_configured():
            yield from waiting.wait_many(
                self.app,
                ids,
                timeout=timeout,
                interval=interval,
                on_interval=on_interval,
                finished=self._finished_jobs,
            )

    def _finished_jobs(self, task_ids: list[str]) -> dict[str, dict[str, Any]]:
        """`_finished` for tasks that the engine holds. It reads no waiting job's arguments."""
        found = retried(lambda: records.ended_jobs(self.app, task_ids))
        unrecorded = [task_id for task_id, meta in found.items() if meta is None]
        return self._stored_outcomes(unrecorded) | {k: meta for k, meta in found.items() if meta}

    def _read_outcomes(self, task_ids: list[str]) -> dict[str, dict[str, Any] | None]:
        """`read_finished`, with ``None`` for each success whose result need not be fetched."""
        if self._mode.sends_task_messages:
            return {**self.read_finished(task_ids, in_engine=True)}
        with properly_configured():
            found = retried(lambda: records.ended_without_values(self.app, task_ids))
            return found | self._stored_outcomes([each for each in task_ids if each not in found])

    def _state_without_value(self, task_id: str) -> str | None:
        """A task's state, read without its result; ``None`` if its whole record must be read."""
        if self._mode.sends_task_messages or task_id in self._cache:
            return None
        self._ensure_not_eager()
        with properly_configured():
            state = retried(lambda: records.state_without_value(self.app, task_id))
            if state is None or state == states.SUCCESS:
                return state
            stored = retried(lambda: custom_states.read(self.app, TASK, task_id))
        state = state if stored is None else self.decode_result(stored)["status"]
        return None if state in self.READY_STATES else state

    def _forget(self, task_id: str) -> None:
        self._forget_many([task_id])

    def _forget_many(self, task_ids: list[str]) -> None:
        for task_id in task_ids:
            self._cache.pop(task_id, None)
        with properly_configured():
            records.forget(self.app, task_ids)
            custom_states.delete(self.app, TASK, *task_ids)
            custom_states.delete(self.app, CHILDREN, *task_ids)

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        if getattr(request, "_is_settling", False) is True and self._is_recorded(request):
            return result
        meta = self._get_result_meta(result, state, traceback, request)
        with properly_configured():
            payload = self.encode({**meta, "task_id": task_id})
            payloads = {(TASK, task_id): payload}
            if state not in self.READY_STATES and self._keeps_progress:
                payloads |= progress.appending(self.app, task_id, payload)
            custom_states.write_many(self.app, payloads)
        return result

    @property
    def _keeps_progress(self) -> bool:
        return True

    def _save_group(self, group_id: str, result: Any) -> Any:
        saved = self.encode({"result": self.prepare_value(result)})
        with properly_configured():
            custom_states.write(self.app, GROUP, group_id, saved)
        return result

    def _restore_group(self, group_id: str) -> Any:
        with properly_configured():
            stored = custom_states.read(self.app, GROUP, group_id)
        if stored is None:
            return None
        meta = self.decode(stored)
        return {**meta, "result": result_from_tuple(meta["result"], self.app)}

    def _delete_group(self, group_id: str) -> None:
        with properly_configured():
            custom_states.delete(self.app, GROUP, group_id)

    def task_result_exists(self, task_id: str) -> bool:
        meta = self._get_task_meta_for(task_id)
        return meta["status"] != states.PENDING or bool(meta.get("name"))

    def as_uri(self, include_password: bool = False) -> str:
        return super().as_uri(include_password) if self.url else "rpc://"

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Any = None) -> Any:
        return super().__reduce__(args, {"url": self.url, **(kwargs or {})})
