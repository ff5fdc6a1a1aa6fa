"""Call the handlers of Celery's task signals from middleware."""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from traceback import format_exception
from typing import Any, TypeVar

from taskmq import App, Middleware, Run, Task
from taskmq.base.validation import one_of
from taskmq.call import Call
from taskmq.errors import RetryJob
from taskmq.frontend.running import call_handling, call_hook
from taskmq.frontend.tasks import BUILTIN_TASKS
from taskmq.states import JobState

from .all_apps import for_all_apps
from .retries import Retry
from .states import NAMES

__all__ = ["ErrorInfo", "SignalMiddleware", "arguments_repr", "on_signal"]

logger = logging.getLogger("taskmq.middleware")

Handler = TypeVar("Handler", bound=Callable[..., Any])
UNAVAILABLE = {
    "before_task_publish": ("body", "exchange", "declare", "properties", "retry_policy"),
    "after_task_publish": ("body", "exchange"),
    "task_prerun": (),
    "task_postrun": (),
    "task_success": (),
    "task_failure": (),
    "task_retry": (),
}
"""The signals, and their arguments that have no native value. These are passed as ``None``."""
SIGNAL_OF = {
    JobState.SUCCEEDED: "task_success",
    JobState.FAILED: "task_failure",
    JobState.RETRYING: "task_retry",
}
REPR_LENGTH = 1024


def arguments_repr(arguments: object) -> str:
    """A job's positional or keyword arguments as text for people, of limited length."""
    try:
        text = repr(arguments)
    except Exception as error:  # a broken __repr__ must not fail the job
        text = f"<repr() raised {type(error).__name__}>"
    return text if len(text) <= REPR_LENGTH else f"{text[:REPR_LENGTH]}..."


def on_signal(
    app: App | None, signal: str, *, sender: object = None
) -> Callable[[Handler], Handler]:
    """A decorator that connects a handler, for all tasks of ``app`` or only for ``sender``. Without
    an app, it applies to every converted app of the process.

    The signals are ``task_prerun``, ``task_postrun``, ``task_success``, ``task_failure``,
    ``task_retry``, ``before_task_publish`` and ``after_task_publish``.

    >>> @on_signal(app, "task_failure")
    ... def alert(sender, exception, **kwargs): ...
    """
    one_of(*UNAVAILABLE)("signal", signal)

    def connect(handler: Handler) -> Handler:
        if app is None:
            for_all_apps(lambda each: _connect(each, signal, handler, sender))
        else:
            _connect(app, signal, handler, sender)
        return handler

    return connect


def _connect(app: App, signal: str, handler: Callable[..., Any], sender: object) -> None:
    chain = app._runtime.middleware
    middleware = next((each for each in chain if isinstance(each, SignalMiddleware)), None)
    if middleware is None:
        middleware = SignalMiddleware(app)
        app.add_middleware(middleware)
    if (handler, sender) not in middleware.handlers[signal]:
        middleware.handlers[signal].append((handler, sender))


class SignalMiddleware(Middleware):
    """Sends the signals in Celery's order. An exception of a handler is logged."""

    _calls_handlers = True

    def __init__(self, app: App) -> None:
        self._app = app
        self.handlers: dict[str, list[tuple[Callable[..., Any], object]]] = {
            signal: [] for signal in UNAVAILABLE
        }
        if app._runtime.front_end.outcome_publisher is not None:
            app._runtime.front_end.outcome_publisher.observers.append(self._observes)

    def _observes(self, task: Task[..., Any], state: JobState) -> bool:
        connected = (*self.handlers[SIGNAL_OF[state]], *self.handlers["task_postrun"])
        return any(sender is None or sender == task for _, sender in connected)

    def before_submit(self, call: Call[Any]) -> Call[Any] | None:
        if not self.handlers["before_task_publish"]:
            return None
        job_id = call.id or call.with_.id or self._app._runtime.new_id()
        added = self._publish("before_task_publish", call, job_id)
        return call.options(id=job_id, headers=added or None)

    def after_submit(self, call: Call[Any], job_id: str) -> None:
        self._publish("after_task_publish", call, job_id)

    def before_run(self, run: Run) -> None:
        if not run.killed and "before_start" not in run.task._taskmq_spec.hooks:
            self.send_prerun(run)

    def send_prerun(self, run: Run) -> None:
        self._send("task_prerun", run, task=run.task, **_job_of(run))

    def after_run(self, run: Run, state: JobState) -> None:
        context, error = run.context, run.error
        if state is JobState.SUCCEEDED:
            self._send("task_success", run, result=run.result)
        elif state is JobState.FAILED:
            einfo = ErrorInfo(error)
            details = {"exception": error, "traceback": einfo.tb, "einfo": einfo, **_job_of(run)}
            call_handling(error, partial(self._send, "task_failure", run, **details))
        elif state is JobState.RETRYING:
            call = Call(run.task, tuple(run.args), run.kwargs)
            call = call.options(queue=context.queue, headers=context.headers)
            for signal in ("before_task_publish", "after_task_publish"):
                self._publish(signal, call, context.id)
            if not isinstance(error, Retry):
                cause = None if isinstance(error, RetryJob) else error
                error = Retry(error=cause).with_traceback(ErrorInfo(error).tb)
                error.__context__ = cause
            details = {"request": context, "reason": error, "einfo": ErrorInfo(error)}
            call_handling(error, partial(self._send, "task_retry", run, **details))
        if not run.killed:
            if self._app._runtime.front_end.outcome_publisher is not None:  # Celery's order
                call_hook(run.task, "after_return", context, state)
            retval = run.result if error is None else error
            outcome = {"state": NAMES.get(state, "IGNORED"), "retval": retval}
            outcome = dict.fromkeys(outcome) if state is JobState.REVOKED else outcome
            self._send("task_postrun", run, task=run.task, **outcome, **_job_of(run))

    def _publish(self, signal: str, call: Call[Any], job_id: str) -> dict[str, Any]:
        """Returns the job's headers as the handlers left them."""
        if not self.handlers[signal]:
            return {}
        task, headers = call.task.name, call.with_.headers or {}
        queue = call.with_.queue or call.task.policy.queue or self._app.config.default_queue
        protocol = {
            "id": job_id,
            "task": task,
            "argsrepr": arguments_repr(call.args),
            "kwargsrepr": arguments_repr(dict(call.kwargs)),
        }
        shown = {**protocol, **headers}
        self._call(signal, task, task, {"headers": shown, "routing_key": queue})
        return {k: v for k, v in shown.items() if k in headers or k not in protocol}

    def _send(self, signal: str, run: Run, /, **arguments: Any) -> None:
        self._call(signal, run.task.name, run.task, arguments)

    def _call(self, signal: str, task: str, sender: object, arguments: Mapping[str, Any]) -> None:
        if task in BUILTIN_TASKS:
            return
        for handler, wanted in self.handlers[signal]:
            if wanted is None or wanted == sender:
                missing = dict.fromkeys(("signal", *UNAVAILABLE[signal]))
                try:
                    handler(sender=sender, **missing, **arguments)
                except Exception:
                    logger.exception("the %s handler %r failed", signal, handler)


class ErrorInfo:
    """The ``einfo`` of a signal handler or a hook. Its text is the traceback."""

    def __init__(self, error: BaseException | None) -> None:
        self.exception = error
        self.type = type(error)
        self.tb = error.__traceback__ if error else None
        self.exc_info = (self.type, error, self.tb)

    @property
    def traceback(self) -> str:
        return "".join(format_exception(None, self.exception, self.tb))

    def __str__(self) -> str:
        return self.traceback


def _job_of(run: Run) -> dict[str, Any]:
    return {"task_id": run.context.id, "args": run.args, "kwargs": run.kwargs}
