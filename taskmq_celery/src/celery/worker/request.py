"""A task message as received by a worker.

The engine settles its own jobs. For those, a request is only the object that signals, logs and
remote control see, and it reports outcomes that the tracer cannot see (`Request.on_timeout`). A
custom class set as ``Task.Request`` is notified of every outcome.

A request built from a raw broker message does all the work: `Request.execute` runs the task in the
calling thread and acknowledges the message.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from billiard.einfo import ExceptionWithTraceback
from kombu.utils.encoding import safe_repr, safe_str
from kombu.utils.objects import cached_property

from celery import signals
from celery._bridge.execution.callbacks import call_errbacks
from celery._bridge.execution.outcomes import exception_info, send_failure
from celery.app import trace
from celery.app.task import Context
from celery.exceptions import (
    Ignore,
    InvalidTaskError,
    Reject,
    Retry,
    Terminated,
    TimeLimitExceeded,
    WorkerLostError,
)
from celery.states import FAILURE
from celery.utils.log import get_logger
from celery.utils.nodenames import gethostname
from celery.utils.saferepr import saferepr
from celery.utils.time import maybe_iso8601, maybe_make_aware
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.late_binding import monotonic, time
from taskmq_celery.execution.request_state import as_given

from . import state
from .pooled import PooledRequest

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Request",)

logger = get_logger(__name__)
debug, info, warn, error = logger.debug, logger.info, logger.warning, logger.error


def noop(*args: Any, **kwargs: Any) -> None:
    """Does nothing."""


class Request(PooledRequest):
    """The request that ``task_received`` passes. Like a kombu message, ``message`` has ``headers``,
    ``properties``, ``delivery_info`` and ``payload`` (args, kwargs, embed).

    Raises `InvalidTaskError` for an invalid ``eta`` or ``expires``, and `KeyError` if the task is
    neither given nor registered.
    """

    __slots__ = (
        "app",
        "connection_errors",
        "eta",
        "eventer",
        "expires",
        "hostname",
        "message",
        "name",
        "parent_id",
        "root_id",
        "task",
        "type",
        "utc",
    )

    acknowledged = False
    time_start: float | None = None
    worker_pid: int | None = None
    time_limits: tuple[float | None, float | None] = (None, None)
    _already_revoked = _is_reported = False
    _is_engine_job = False
    """Whether the engine counts and lists this job itself."""
    _eta_timer_entry: Any = None
    """The timer entry that runs the request at its ETA, if any."""

    def __init__(
        self,
        message: Any,
        on_ack: Callable[..., Any] = noop,
        hostname: str | None = None,
        eventer: Any = None,
        app: Any = None,
        connection_errors: Any = None,
        request_dict: dict[str, Any] | None = None,
        task: Any = None,
        on_reject: Callable[..., Any] = noop,
        body: Any = None,
        headers: dict[str, Any] | None = None,
        decoded: bool = False,
        utc: bool = True,
        maybe_make_aware: Callable[..., Any] = maybe_make_aware,
        maybe_iso8601: Callable[..., Any] = maybe_iso8601,
        **opts: Any,
    ) -> None:
        self.message = self._message = message
        self._request_dict = dict((message.headers if headers is None else headers) or {})
        if request_dict is not None:
            self._request_dict.update(request_dict)
        values = self._request_dict
        self._body = message.body if body is None else body
        self._decoded = decoded
        self.id: str = values["id"]
        self.type: str = values["task"]
        self.name: str = values.get("shadow") or self.type
        self.root_id: str | None = values.get("root_id")
        self.parent_id: str | None = values.get("parent_id")
        self.app = app
        self.task = app.tasks[self.type] if task is None else task
        self.hostname = hostname or gethostname()
        self.eventer = eventer
        self.connection_errors = connection_errors or ()
        self._on_ack = on_ack
        self._on_reject = on_reject
        self.utc = utc
        self._tzlocal: Any = None
        override = values.get("ignore_result")
        self._ignore_result = bool(self.task.ignore_result if override is None else override)

        def parse_time(name: str) -> Any:
            when = values.get(name)
            if when is None:
                return None
            try:
                when = maybe_iso8601(when)
            except (ValueError, TypeError) as exc:
                raise InvalidTaskError(f"invalid {name} value {when!r}: {exc}") from exc
            return maybe_make_aware(when, *(() if utc else (self.tzlocal,)))

        self.eta: Any = parse_time("eta")
        self.expires: Any = parse_time("expires")

    # -- the message -------------------------------------------------------------------------

    @property
    def groups(self) -> list[str]:
        """The enclosing groups, as listed in the message."""
        return self._request_dict.get("groups") or []

    @property
    def request_dict(self) -> dict[str, Any]:
        """The fields from which ``task.request`` is built."""
        return self._request_dict

    @property
    def body(self) -> Any:
        return self._body

    @cached_property
    def _payload(self) -> Any:
        return self._body if self._decoded else self.message.payload

    @property
    def args(self) -> Any:
        return self._payload[0]

    @property
    def kwargs(self) -> Any:
        return self._payload[1]

    @property
    def argsrepr(self) -> str | None:
        if "argsrepr" in self._request_dict:
            values: str | None = self._request_dict["argsrepr"]
            return values
        return saferepr(as_given(self._request_dict, self.args))

    @property
    def kwargsrepr(self) -> str | None:
        values: str | None = self._request_dict.get("kwargsrepr")
        return values if "kwargsrepr" in self._request_dict else saferepr(self.kwargs)

    @property
    def content_type(self) -> Any:
        return self.message.content_type

    @property
    def content_encoding(self) -> Any:
        return self.message.content_encoding

    @property
    def task_id(self) -> str:
        return self.id

    @task_id.setter
    def task_id(self, value: str) -> None:
        self.id = value

    @property
    def task_name(self) -> str:
        return self.name

    @task_name.setter
    def task_name(self, value: str) -> None:
        self.name = value

    @property
    def on_ack(self) -> Callable[..., Any]:
        return self._on_ack

    @on_ack.setter
    def on_ack(self, value: Callable[..., Any]) -> None:
        self._on_ack = value

    @property
    def on_reject(self) -> Callable[..., Any]:
        return self._on_reject

    @on_reject.setter
    def on_reject(self, value: Callable[..., Any]) -> None:
        self._on_reject = value

    @property
    def tzlocal(self) -> Any:
        """The time zone for naive datetimes in messages that do not use UTC."""
        if self._tzlocal is None:
            self._tzlocal = self.app.conf.timezone
        return self._tzlocal

    @cached_property
    def delivery_info(self) -> dict[str, Any]:
        return dict(self.message.delivery_info)

    @property
    def reply_to(self) -> str | None:
        return self._request_dict.get("reply_to")

    @property
    def correlation_id(self) -> str | None:
        return self._request_dict.get("correlation_id")

    @property
    def ignore_result(self) -> bool:
        """The message's value, or else the task's."""
        return self._ignore_result

    @property
    def store_errors(self) -> bool:
        """Whether a failure is to be stored."""
        return not self._ignore_result or bool(self.task.store_errors_even_if_ignored)

    @property
    def group(self) -> str | None:
        return self._request_dict.get("group")

    @property
    def group_index(self) -> int | None:
        return self._request_dict.get("group_index")

    @property
    def chord(self) -> Any:
        """The serialized chord body, if the task is in a chord header."""
        return self._payload[2].get("chord")

    @property
    def replaced_task_nesting(self) -> int:
        """How many times the task has been replaced."""
        return int(self._request_dict.get("replaced_task_nesting") or 0)

    @property
    def errbacks(self) -> Any:
        return self._request_dict.get("errbacks")

    @property
    def stamped_headers(self) -> list[str]:
        """Names of the headers that are stamps."""
        return list(self._request_dict.get("stamped_headers") or ())

    @property
    def stamps(self) -> dict[str, Any]:
        """The stamps, by name."""
        stamps = self._request_dict.get("stamps") or {}
        return {name: stamps.get(name) for name in self.stamped_headers}

    @cached_property
    def _context(self) -> Any:
        """The context passed to the task's hooks and the backend."""
        args, kwargs, embed = self._payload
        return Context({**self._request_dict, **(embed or {})}, args=args, kwargs=kwargs)

    # -- execution ---------------------------------------------------------------------------

    def execute(self, loglevel: int | None = None, logfile: str | None = None) -> Any:
        """Run the task in this thread, unless it is revoked or expired.

        Returns the task's return value, or the ``ExceptionInfo`` of a failure.
        """
        if self.revoked():
            return None
        if not self.task.acks_late:
            self.acknowledge()
        args, kwargs, embed = self._payload
        values = {"args": args, "kwargs": kwargs, "loglevel": loglevel, "logfile": logfile}
        request = {**self._request_dict, **values, "is_eager": False, **(embed or {})}
        try:
            returned, *_ = trace.trace_task(
                self.task, self.id, args, kwargs, request, hostname=self.hostname, app=self.app
            )
        except Reject as exc:  # raised by a hook
            return self.reject(requeue=exc.requeue)
        self.acknowledge()
        return returned

    def maybe_expire(self) -> bool:
        """Return whether the request has expired, and mark it as revoked if so."""
        if self.expires is None:
            return False
        if datetime.datetime.now(datetime.timezone.utc) <= maybe_make_aware(self.expires):
            return False
        state.revoked.add(self.id)
        return True

    def revoked(self) -> bool:
        """Whether the request is revoked (by id or stamp) or expired. The first call that finds so
        reports and acknowledges it."""
        if self._already_revoked:
            return True
        expired = self.maybe_expire()
        if not (expired or self.id in state.revoked or state.revoked_stamp(self.stamps)):
            return False
        info("Discarding revoked task: %s[%s]", self.name, self.id)
        self._announce_revoked("expired" if expired else "revoked", False, None, expired)
        return True

    def _announce_revoked(self, reason: str, terminated: bool, signum: Any, expired: bool) -> None:
        state.task_ready(self)
        details = {"terminated": terminated, "signum": signum, "expired": expired}
        self.send_event("task-revoked", **details)
        if _is_written_by_worker(self.task.backend):
            self.task.backend.mark_as_revoked(
                self.id, reason, request=self._context, store_result=self.store_errors
            )
        self.acknowledge()
        self._already_revoked = True
        signals.task_revoked.send(sender=self.task, request=self._context, **details)

    def send_event(self, type: str, **fields: Any) -> None:
        """Send a task event, if events are enabled."""
        if self.eventer and self.eventer.enabled and self.task.send_events:
            self.eventer.send(type, uuid=self.id, **fields)

    # -- outcome hooks, which subclasses extend ----------------------------------------------

    def on_accepted(self, pid: int, time_accepted: float) -> None:
        """Called when process ``pid`` starts the task. ``time_accepted`` is monotonic."""
        self.worker_pid = pid
        self.time_start = time() - (monotonic() - time_accepted)
        if not self._is_engine_job:
            state.task_accepted(self)
        if not self.task.acks_late:
            self.acknowledge()
        self.send_event("task-started")
        debug("Task accepted: %s[%s] pid:%r", self.name, self.id, pid)
        if self._terminate_on_ack is not None:
            self.terminate(*self._terminate_on_ack)

    def on_timeout(self, soft: bool, timeout: float) -> None:
        """Called when the task exceeds its limit of ``timeout`` seconds.

        The task continues after a soft limit. A hard limit kills it, so this method calls its
        hooks, the failure signal and the error callbacks, and stores the failure.
        """
        if state.should_terminate:
            return
        if soft:
            warn("Soft time limit (%ss) exceeded for %s[%s]", timeout, self.name, self.id)
            return
        state.task_ready(self)
        error("Hard time limit (%ss) exceeded for %s[%s]", timeout, self.name, self.id)
        exc = TimeLimitExceeded(timeout)
        try:
            self._fail(exc)
        finally:
            exc.__traceback__ = None  # break the reference cycle through this frame
        if self.task.acks_late:
            self.acknowledge()

    def on_success(self, failed__retval__runtime: tuple[Any, Any, Any], **kwargs: Any) -> Any:
        """Called after the run, with a failure flag, the return value and the runtime."""
        failed, returned, runtime = failed__retval__runtime
        if failed:
            exc = _exception_of(returned)
            if isinstance(exc, (SystemExit, KeyboardInterrupt)):
                raise exc
            return self.on_failure(returned, return_ok=True)
        state.task_ready(self, successful=True)
        if self.task.acks_late:
            self.acknowledge()
        self.send_event("task-succeeded", result=returned, runtime=runtime)
        return None

    def on_retry(self, exc_info: Any) -> None:
        """Called when the task has requested a retry."""
        if self.task.acks_late:
            self.acknowledge()
        self.send_event(
            "task-retried",
            exception=safe_repr(exc_info.exception.exc),
            traceback=safe_str(exc_info.traceback),
        )

    def on_failure(
        self, exc_info: Any, send_failed_event: bool = True, return_ok: bool = False
    ) -> Any:
        """Called for any outcome other than success, with an ``ExceptionInfo``.

        ``return_ok`` means that the tracer has already logged the outcome. Raises `MemoryError` if
        the task failed with one.
        """
        state.task_ready(self)
        if state.should_terminate or self._is_reported:
            return None
        exc = _exception_of(exc_info)
        if self._already_cancelled and isinstance(exc, (SystemExit, Terminated)):
            return None  # caused by `cancel`; the task will run again
        if self._already_revoked and isinstance(exc, SystemExit):
            return None  # caused and reported by `terminate`
        if isinstance(exc, (SystemExit, KeyboardInterrupt)):  # this would have killed a child
            exc = WorkerLostError(f"Worker exited prematurely: {_describe_exit(exc)}.")
        if isinstance(exc, MemoryError):
            raise MemoryError(f"Process got: {exc}")
        if isinstance(exc, Reject):
            return self.reject(requeue=exc.requeue)
        if isinstance(exc, Ignore):
            return self.acknowledge()
        if isinstance(exc, Retry):
            return self.on_retry(exc_info)
        if isinstance(exc, Terminated):
            return self._announce_revoked("terminated", True, str(exc), False)
        lost = isinstance(exc, WorkerLostError)
        if (
            lost
            and self.task.acks_late
            and self.task.reject_on_worker_lost
            and not self.acknowledged
        ):
            return self.reject(requeue=True)  # another worker will run it
        if lost or isinstance(exc, TimeLimitExceeded):
            self._report_to_backend(exc)  # the tracer never saw this outcome
        if lost:
            send_failure(self.task, self._context, exc, exc_info)
        if self.task.acks_late:
            self.acknowledge()
        if send_failed_event:
            self.send_event(
                "task-failed",
                exception=safe_repr(exc),
                traceback=safe_str(exc_info.traceback),
            )
        if not return_ok:
            error(
                "Task handler raised error: %r",
                exc,
                exc_info=(type(exc), exc, exc.__traceback__),
            )
        return None

    def _fail(self, exc: Exception) -> None:
        """Report a failure that was caused from outside the task."""
        task, args, kwargs = self.task, self._context.args, self._context.kwargs
        einfo = exception_info(exc)
        self._report_to_backend(exc)
        hooks: list[Callable[[], Any]] = [
            lambda: task.on_failure(exc, self.id, args, kwargs, einfo),
            lambda: send_failure(task, self._context, exc),
            lambda: task.after_return(FAILURE, exc, self.id, args, kwargs, einfo),
        ]
        if follows_5_6(self.app.conf, Choice.HARD_LIMIT_HOOKS):
            hooks = hooks[1:2]  # only the signal
        for hook in hooks:
            try:
                hook()
            except Exception:
                logger.exception("A hook of task %s[%s] failed", self.name, self.id)
        fields = {"exception": safe_repr(exc), "traceback": safe_str(einfo.traceback)}
        self.send_event("task-failed", **fields)

    def _report_to_backend(self, exc: BaseException) -> None:
        """Store the failure and call the error callbacks."""
        backend, context = self.task.backend, self._context
        try:
            if _is_written_by_worker(backend):
                stored = {"request": context, "store_result": self.store_errors}
                backend.mark_as_failure(self.id, exc, **stored)  # also calls the errbacks
            else:
                call_errbacks(self.app, context, exc, "")
        except Exception:
            logger.exception("Cannot store the outcome of task %s in the result backend", self.id)

    # -- acknowledgement ---------------------------------------------------------------------

    def acknowledge(self) -> None:
        """Acknowledge the message. The engine settles its own jobs regardless."""
        if not self.acknowledged:
            self.acknowledged = True
            self._on_ack(logger, self.connection_errors)

    def reject(self, requeue: bool = False) -> None:
        """Reject the message."""
        if not self.acknowledged:
            self.acknowledged = True
            self._on_reject(logger, self.connection_errors, requeue)
            self.send_event("task-rejected", requeue=requeue)

    # -- formatting --------------------------------------------------------------------------

    def info(self, safe: bool = False) -> dict[str, Any]:
        """The request's details for remote control. With ``safe``, arguments are strings."""
        return {
            "id": self.id,
            "name": self.name,
            "args": self.argsrepr if safe else self.args,
            "kwargs": self.kwargsrepr if safe else self.kwargs,
            "type": self.type,
            "hostname": self.hostname,
            "time_start": self.time_start,
            "acknowledged": self.acknowledged,
            "delivery_info": self.delivery_info,
            "worker_pid": self.worker_pid,
        }

    def humaninfo(self) -> str:
        return f"{self.name}[{self.id}]"

    def __str__(self) -> str:
        extra = [f"ETA:[{self.eta}]"] if self.eta else []
        extra += [f"expires:[{self.expires}]"] if self.expires else []
        return " ".join([self.humaninfo(), *extra])

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.humaninfo()} {self.argsrepr} {self.kwargsrepr}>"


def _is_written_by_worker(backend: Any) -> bool:
    return bool(getattr(backend, "written_by_worker", False))


def _exception_of(exc_info: Any) -> Any:
    exc = exc_info.exception
    return exc.exc if isinstance(exc, ExceptionWithTraceback) else exc


def _describe_exit(exc: BaseException) -> str:
    """Describe the process exit that this exception causes."""
    if not isinstance(exc, SystemExit):
        return type(exc).__name__
    code = exc.code
    return f"exitcode {code if isinstance(code, int) else int(code is not None)}"


def create_request_cls(
    base: type[Request],
    task: Any,
    pool: Any,
    hostname: str | None,
    eventer: Any,
    app: Celery | None = None,
    **options: Any,
) -> type[Request]:
    """Subclass ``base`` with the task, hostname, eventer and app as defaults.

    ``pool`` and most other options are accepted only for compatibility: pass the pool to
    `Request.execute_using_pool`.
    """
    defaults = {"task": task, "hostname": hostname, "eventer": eventer, "app": app}

    class TaskRequest(base):  # type: ignore[valid-type,misc]  # the base class is dynamic
        def __init__(self, message: Any, **kwargs: Any) -> None:
            super().__init__(message, **{**defaults, **kwargs})

    if "ref" in options:
        TaskRequest._ref = staticmethod(options["ref"])
    TaskRequest.__name__ = base.__name__
    return TaskRequest
