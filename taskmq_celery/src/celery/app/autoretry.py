"""``autoretry_for``: retry a task automatically on certain exceptions."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import wraps
from inspect import iscoroutine, iscoroutinefunction
from typing import TYPE_CHECKING, Any

from celery.exceptions import Ignore, Retry
from celery.utils.time import get_exponential_backoff_interval

if TYPE_CHECKING:
    from .task import Task

__all__ = ("add_autoretry_behaviour",)

DEFAULT_BACKOFF_MAX = 600


def add_autoretry_behaviour(task: Task, **options: Any) -> None:
    """Wrap ``task.run`` so that an exception named in ``autoretry_for`` becomes a retry.

    ``retry_backoff`` (true, or the first delay in seconds) doubles the delay with every retry, up
    to ``retry_backoff_max``. ``retry_jitter`` picks a random time up to that delay. Without
    backoff, the delay comes from ``retry_kwargs`` or ``default_retry_delay``.
    ``dont_autoretry_for`` lists exceptions to exclude.
    """

    def option(name: str, default: Any) -> Any:
        value = options.get(name)
        return getattr(task, name, default) if value is None else value

    retried = tuple(option("autoretry_for", ()))
    if not retried or hasattr(task, "_orig_run"):
        return
    excepted: tuple[type[BaseException], ...] = (Ignore, Retry, *option("dont_autoretry_for", ()))
    retry_kwargs = dict(option("retry_kwargs", {}))
    backoff = option("retry_backoff", False)
    factor = int(max(1.0, float(backoff))) if backoff else 0
    max_delay = int(option("retry_backoff_max", DEFAULT_BACKOFF_MAX))
    jitter = option("retry_jitter", True)
    original = task.run

    @contextmanager
    def retrying(retry_options: dict[str, Any]) -> Iterator[None]:
        try:
            yield
        except excepted:
            raise
        except retried as error:
            if factor:
                retry_options["countdown"] = get_exponential_backoff_interval(
                    factor=factor,
                    retries=task.request.retries,
                    maximum=max_delay,
                    full_jitter=jitter,
                )
            # A max_retries that the body passed to retry() applies to automatic retries too.
            retry_options.setdefault("max_retries", task.request.get("override_max_retries"))
            raise task.retry(exc=error, **retry_options) from error

    async def finish(coroutine: Any) -> Any:
        with retrying(dict(retry_kwargs)):
            return await coroutine

    @wraps(original)
    async def run_async(*args: Any, **kwargs: Any) -> Any:
        with retrying(dict(retry_kwargs)):
            return await original(*args, **kwargs)

    @wraps(original)
    def run_sync(*args: Any, **kwargs: Any) -> Any:
        with retrying(dict(retry_kwargs)):
            returned = original(*args, **kwargs)
        return finish(returned) if iscoroutine(returned) else returned  # under a plain decorator

    run = run_async if iscoroutinefunction(original) else run_sync
    task._orig_run = original  # type: ignore[attr-defined]  # Celery's attribute name
    task.run = run  # type: ignore[method-assign]  # wrapping run is the purpose
