"""Tasks that every app has: their names begin with ``celery.``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery._bridge.execution.coroutines import run_coroutine
from celery._state import connect_on_app_finalize

from .task import Task

if TYPE_CHECKING:
    from .base import Celery

__all__ = ()


@connect_on_app_finalize
def add_backend_cleanup_task(app: Celery) -> Any:
    @app.task(name="celery.backend_cleanup", shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def backend_cleanup() -> None:
        app.backend.cleanup()

    return backend_cleanup


@connect_on_app_finalize
def add_accumulate_task(app: Celery) -> Any:
    @app.task(bind=True, name="celery.accumulate", shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def accumulate(self: Any, *args: Any, **kwargs: Any) -> Any:
        index = kwargs.get("index")
        return args if index is None else args[index]

    return accumulate


@connect_on_app_finalize
def add_unlock_chord_task(app: Celery) -> Any:
    """Polls a chord's header, for result backends that cannot count its parts."""
    polling = {"max_retries": None, "default_retry_delay": app.conf.result_chord_retry_interval}

    @app.task(
        name="celery.chord_unlock",
        bind=True,
        ignore_result=True,
        shared=False,
        lazy=False,
        **polling,
    )  # type: ignore[untyped-decorator]
    def unlock_chord(self: Any, group_id: str, callback: Any, *args: Any, **kwargs: Any) -> None:
        from celery._bridge.app.chord_unlock import unlock

        unlock(self, group_id, callback, *args, **kwargs)

    return unlock_chord


@connect_on_app_finalize
def add_report_task(app: Celery) -> Any:
    """Tells a native workflow that a task which has left it has ended. It does not use the
    app's base class, which may expect arguments or headers."""

    @app.task(
        name="celery.report_to_workflow",
        base=Task,
        bind=True,
        ignore_result=True,
        max_retries=None,
        shared=False,
        lazy=False,
    )  # type: ignore[untyped-decorator]
    def report_to_workflow(self: Any, value: Any, **target: str) -> None:
        from celery._bridge.execution.resuming import report

        report(self, value, **target)

    return report_to_workflow


@connect_on_app_finalize
def add_map_task(app: Celery) -> Any:
    @app.task(name="celery.map", shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def xmap(task: Any, it: Any) -> list[Any]:
        function = _task_of(app, task)
        return [run_coroutine(app, function(item)) for item in it]

    return xmap


@connect_on_app_finalize
def add_starmap_task(app: Celery) -> Any:
    @app.task(name="celery.starmap", shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def xstarmap(task: Any, it: Any) -> list[Any]:
        function = _task_of(app, task)
        return [run_coroutine(app, function(*item)) for item in it]

    return xstarmap


@connect_on_app_finalize
def add_chunk_task(app: Celery) -> Any:
    @app.task(name="celery.chunks", shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def chunks(task: Any, it: Any, n: int) -> Any:
        from celery.canvas import chunks

        return chunks.apply_chunks(task, it, n, app=app)

    return chunks


@connect_on_app_finalize
def add_chain_task(app: Celery) -> Any:
    @app.task(name="celery.chain", shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def chain(*args: Any, **kwargs: Any) -> Any:
        raise NotImplementedError("chain is not a real task")

    return chain


@connect_on_app_finalize
def add_group_task(app: Celery) -> Any:
    @app.task(name="celery.group", bind=True, shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def group(
        self: Any,
        tasks: Any,
        result: Any,
        group_id: str,
        partial_args: Any,
        add_to_parent: bool = True,
    ) -> Any:
        from celery.canvas import group

        canvas = group(tasks, app=app)
        return canvas.apply_async(partial_args, task_id=group_id, add_to_parent=add_to_parent)

    return group


@connect_on_app_finalize
def add_chord_task(app: Celery) -> Any:
    @app.task(name="celery.chord", bind=True, shared=False, lazy=False)  # type: ignore[untyped-decorator]
    def chord(self: Any, header: Any, body: Any, partial_args: Any = (), **options: Any) -> Any:
        from celery.canvas import chord

        canvas = chord(header, body, app=app)
        return canvas.apply_async(partial_args)

    return chord


def _task_of(app: Celery, task: Any) -> Any:
    from celery.canvas import signature

    return signature(task, app=app).type  # a task is also accepted
