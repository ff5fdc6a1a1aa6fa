"""Celery's ``send_task`` for a task that the converted app has."""

from __future__ import annotations

import dataclasses
from typing import TYPE_CHECKING, Any

from taskmq import App, Task
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.call import Call, Options
from taskmq.frontend.tasks import TaskByName

from .async_result import AsyncResult, view_of
from .call_options import native_options
from .config import FOREVER
from .signature import Args, Kwargs
from .task_ids import celery_submit

if TYPE_CHECKING:
    from .app import ConvertedApp

__all__ = ["send_known_task"]


def send_known_task(
    app: ConvertedApp,
    task: Task[..., Any],
    /,
    args: Args = None,
    kwargs: Kwargs = None,
    countdown: float | None = None,
    eta: object = None,
    task_id: str | None = None,
    **options: Any,
) -> AsyncResult:
    """Submit a native job. As in Celery, eager mode does not run it: it goes to the broker."""
    app._runtime.front_end.refresh_settings()
    native = native_options(app.conf, task.name, {"countdown": countdown, "eta": eta, **options})
    call = _without_task_options(
        app, Call(task, tuple(args or ()), dict(kwargs or {}), Options.of(native))
    )
    if not app._runtime.is_eager:
        return view_of(celery_submit(call, task_id=task_id))
    config = dataclasses.replace(app.config, eager=False)
    with App(config, middleware=app._runtime.middleware) as sender:
        sent = sender.submit(app.routing.apply(call.options(id=task_id and str(task_id))))
    return AsyncResult(sent.id, app=app)


def _without_task_options(app: ConvertedApp, call: Call[Any]) -> Call[Any]:
    """Before 5.7, only routes and the call's own options decide where and when it runs."""
    name, policy, given = call.task.name, call.task.policy, call.with_
    if not follows_5_6(app.conf, Choice.SEND_TASK_OPTIONS):
        return call
    routed = app.routing.apply(Call(TaskByName(name), call.args, call.kwargs, given)).with_
    call = call.options(
        queue=routed.queue or app.config.default_queue, priority=routed.priority or 0
    )
    if policy.expires is not None:
        call = call.options(expires=FOREVER if routed.expires is None else routed.expires)
    stores = app.conf.result_backend and follows_5_6(app.conf, Choice.SEND_TASK_RESULT)
    return call.options(store_result=True) if stores and given.store_result is None else call
