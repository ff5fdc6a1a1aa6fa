"""Run a request in a `celery.concurrency` pool that the application drives itself."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from celery import signals
from celery.app.trace import fast_trace_task, trace_task_ret
from celery.exceptions import Retry, TaskRevokedError
from celery.platforms import signals as os_signals

from . import state

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("PooledRequest",)

TERM = "TERM"


class PooledRequest:
    """The pool methods of a request built from a raw broker message."""

    id: Any
    type: Any
    task: Any
    app: Celery
    body: Any
    request_dict: Any
    content_type: Any
    content_encoding: Any
    time_start: Any
    worker_pid: Any
    revoked: Any
    send_event: Any
    on_accepted: Any
    on_timeout: Any
    on_success: Any
    on_failure: Any
    _announce_revoked: Any
    _context: Any

    _apply_result: Any = None
    """A weak reference to the result of ``pool.apply_async``."""
    _terminate_on_ack: tuple[Any, int] | None = None
    """The pool and signal with which to terminate the task once it starts."""
    _already_cancelled = False
    _ref: Callable[..., Any] = staticmethod(weakref.ref)

    def execute_using_pool(self, pool: Any, **kwargs: Any) -> Any:
        """Run the task in ``pool``, with this request's methods as the callbacks.

        Returns the result of ``pool.apply_async``. Raises `TaskRevokedError` if the task is revoked
        or expired.
        """
        if self.revoked():
            raise TaskRevokedError(self.id)
        hard, soft = self.request_dict.get("timelimit") or (None, None)
        result = pool.apply_async(
            fast_trace_task if self.app.use_fast_trace_task else trace_task_ret,
            args=(
                self.type,
                self.id,
                self.request_dict,
                self.body,
                self.content_type,
                self.content_encoding,
            ),
            accept_callback=self.on_accepted,
            timeout_callback=self.on_timeout,
            callback=self.on_success,
            error_callback=self.on_failure,
            soft_timeout=soft or self.task.soft_time_limit,
            timeout=hard or self.task.time_limit,
            correlation_id=self.id,
        )
        self._apply_result = None if result is None else self._ref(result)
        return result

    def terminate(self, pool: Any, signal: str | int | None = None) -> None:
        """Terminate the task as revoked, now or as soon as it starts."""
        signal_number = os_signals.signum(signal or TERM)
        if self.time_start:
            pool.terminate_job(self.worker_pid, signal_number)
            self._announce_revoked("terminated", True, signal_number, False)
        else:
            self._terminate_on_ack = pool, signal_number
        self._terminate_call(signal_number)

    def cancel(self, pool: Any, signal: str | int | None = None, emit_retry: bool = True) -> None:
        """Stop the task if it has started. With ``emit_retry``, report it as a retry."""
        signal_number = os_signals.signum(signal or TERM)
        if self.time_start:
            pool.terminate_job(self.worker_pid, signal_number)
            self._announce_cancelled(emit_retry)
        self._terminate_call(signal_number)

    def _terminate_call(self, signal_number: int) -> None:
        result = self._apply_result and self._apply_result()
        terminate_call = getattr(result, "terminate", None)
        if terminate_call is not None:
            terminate_call(signal_number)

    def _announce_cancelled(self, emit_retry: bool) -> None:
        state.task_ready(self)
        self.send_event("task-cancelled")
        if emit_retry:
            exc, context = Retry("cancelled"), self._context
            self.task.backend.mark_as_retry(self.id, exc, request=context)
            self.task.on_retry(exc, self.id, context.args, context.kwargs, None)
            signals.task_retry.send(sender=self.task, request=context, einfo=None)
        self._already_cancelled = True
