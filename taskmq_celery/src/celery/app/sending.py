"""Send a task by name."""

from __future__ import annotations

import inspect
import time
import warnings
from functools import lru_cache
from typing import TYPE_CHECKING, Any, cast

from kombu.utils.uuid import uuid

from celery._bridge.execution.coroutines import in_thread
from celery._bridge.publishing.message_builder import INDEPENDENT
from celery._state import get_current_worker_task
from celery.exceptions import AlwaysEagerIgnored
from taskmq.base.celery.releases import Choice, follows_5_6

if TYPE_CHECKING:
    from celery.result import AsyncResult

    from .base import Celery

__all__ = ("Sending",)


class Sending:
    """The methods of `celery.app.base.Celery` that send a task."""

    def send_task(  # Celery's signature
        self,
        name: str,
        args: Any = None,
        kwargs: Any = None,
        countdown: float | None = None,
        eta: Any = None,
        task_id: str | None = None,
        producer: Any = None,
        connection: Any = None,
        router: Any = None,
        result_cls: Any = None,
        expires: Any = None,
        publisher: Any = None,
        link: Any = None,
        link_error: Any = None,
        add_to_parent: bool = True,
        group_id: str | None = None,
        group_index: int | None = None,
        retries: int = 0,
        chord: Any = None,
        reply_to: str | None = None,
        time_limit: float | None = None,
        soft_time_limit: float | None = None,
        root_id: str | None = None,
        parent_id: str | None = None,
        route_name: str | None = None,
        shadow: str | None = None,
        chain: Any = None,
        task_type: Any = None,
        replaced_task_nesting: int = 0,
        **options: Any,
    ) -> AsyncResult:
        """Send a task by name; it need not be registered here. Takes the options of
        `Task.apply_async`. Since Celery 5.7, those of a registered task are their defaults."""
        app = cast("Celery", self)
        if task_type is None and app.conf.task_always_eager:
            warnings.warn(
                AlwaysEagerIgnored("task_always_eager has no effect on send_task"), stacklevel=2
            )
        has_taskmq_options = app._has_taskmq_options(name, task_type)  # it may register the task
        if task_type is None and (declared := _options_by_name(app, name)):
            expires = declared.get("expires") if expires is None else expires
            time_limit = time_limit or declared.get("time_limit")
            soft_time_limit = soft_time_limit or declared.get("soft_time_limit")
            options = {**declared, **options}
        options.setdefault("ignore_result", None)  # the worker's task decides
        parent = get_current_worker_task()
        if parent is not None:
            request = parent.request
            root_id = root_id or request.root_id or request.id
            parent_id = parent_id or request.id
            if app.conf.task_inherit_parent_priority and options.get("priority") is None:
                options["priority"] = request.delivery_info.get("priority")
        if has_taskmq_options:
            has_callbacks = link or link_error or chain or chord
            options[INDEPENDENT] = not (task_id or group_id or has_callbacks)
        has_new_id, task_id = not task_id, task_id or uuid()
        if connection:
            producer = app.amqp.Producer(connection, auto_declare=False)
        # Create the result first, so that a bad backend setting fails before anything is sent.
        result: AsyncResult = (result_cls or app.AsyncResult)(task_id)
        backend = app.backend
        if is_awaited := getattr(backend, "_caller_waits", False) is True:
            backend._caller_waits = False
        is_awaited = is_awaited or _reports_progress(task_type)
        if is_awaited and not options["ignore_result"] and parent is None:
            from celery._bridge.publishing.message_publishing import subscribe

            subscribe(backend, task_id, is_new=has_new_id)
        options.update(
            countdown=countdown,
            eta=eta,
            task_id=task_id,
            expires=expires,
            link=link,
            link_error=link_error,
            group_id=group_id,
            group_index=group_index,
            retries=retries,
            chord=chord,
            reply_to=reply_to,
            time_limit=time_limit,
            soft_time_limit=soft_time_limit,
            root_id=root_id,
            parent_id=parent_id,
            route_name=route_name,
            router=router,
            shadow=shadow,
            chain=chain,
            task_type=task_type,
            replaced_task_nesting=replaced_task_nesting,
            producer=producer or publisher,
        )
        sent = app.amqp.publish(name, args, kwargs, options)
        result.ignored = sent.ignored
        if sent.is_message:
            result._checked_at = time.monotonic()
        if sent.id != task_id:  # a header has overridden the id, or the call was merged
            result.id = sent.id
        if add_to_parent and parent is not None:
            parent.add_trail(result)
        return result

    async def asend_task(self, name: str, *args: Any, **options: Any) -> Any:
        """`send_task` for coroutines: it does not block the event loop."""
        app = cast("Celery", self)
        return await in_thread(
            app, lambda: self.send_task(name, *args, **options), is_plain_publish=True
        )


def _declared_options(task: Any) -> dict[str, Any]:
    """The options that a task sets for every call. A registry may also hold classes and mocks."""
    method = getattr(task, "_get_exec_options", None)
    found = method() if inspect.ismethod(method) else {}
    return {name: value for name, value in found.items() if value is not None}


def _options_by_name(app: Celery, name: str) -> dict[str, Any]:
    """The default options of a call that names its task."""
    conf = app.conf
    if not follows_5_6(conf, Choice.SEND_TASK_OPTIONS):
        return _declared_options(app._tasks.get(name))
    return {"ignore_result": False} if follows_5_6(conf, Choice.SEND_TASK_RESULT) else {}


@lru_cache(maxsize=1024)
def _reports_progress(task: Any) -> bool:
    """Whether a task calls ``update_state``, perhaps before its caller has begun to wait."""
    code = getattr(inspect.unwrap(task.run), "__code__", None) if task is not None else None
    return code is not None and "update_state" in code.co_names
