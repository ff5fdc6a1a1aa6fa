"""Celery's signature of one task, for ``task.s(...)``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, NoReturn

from taskmq.errors import ConfigError
from taskmq.frontend.workflows import Step, StepSource

from .call_options import native_options

if TYPE_CHECKING:
    from .async_result import AsyncResult
    from .celery_methods import CeleryMethods

__all__ = ["Args", "Kwargs", "Signature"]

Args = Iterable[Any] | None
Kwargs = Mapping[str, Any] | None


@dataclass
class Signature(StepSource):
    """A task with arguments and Celery's options. Later positional arguments come first."""

    type: CeleryMethods
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    options: dict[str, Any]
    immutable: bool = False

    @property
    def name(self) -> str:
        return self.type.name

    task = name

    def set(self, immutable: bool | None = None, **options: Any) -> Signature:
        self.immutable = self.immutable if immutable is None else immutable
        self.options.update(options)
        return self

    def clone(self, args: Args = None, kwargs: Kwargs = None, **options: Any) -> Signature:
        if self.immutable:
            args = kwargs = None
        return replace(
            self,
            args=(*(args or ()), *self.args),
            kwargs={**self.kwargs, **(kwargs or {})},
            options=self.options | options,
        )

    def delay(self, /, *args: Any, **kwargs: Any) -> AsyncResult:
        return self.apply_async(args, kwargs)

    def apply_async(self, args: Args = None, kwargs: Kwargs = None, **options: Any) -> AsyncResult:
        full = self.clone(args, kwargs, **{k: v for k, v in options.items() if v is not None})
        return self.type.apply_async(full.args, full.kwargs, **full.options)

    def apply(self, args: Args = None, kwargs: Kwargs = None, **options: Any) -> AsyncResult:
        full = self.clone(args, kwargs, **options)
        return self.type.apply(full.args, full.kwargs, **full.options)

    def as_step(self) -> Step:
        """Raises `ConfigError` for an option that has no counterpart."""
        task, given = self.type, dict(self.options)
        job_id = given.pop("task_id", None)
        options = native_options(task._converted_app.conf, self.name, given)
        make = task.call if self.immutable else task.partial
        return make(*self.args, **self.kwargs).options(id=job_id, **options)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        full = self.clone(args, kwargs)
        return self.type(*full.args, **full.kwargs)

    def __or__(self, other: object) -> NoReturn:
        raise ConfigError(
            f"a signature of {self.name} has no | and no links: pass it to chain, group or chord "
            "from taskmq.workflow, and call submit() on that"
        )

    __ror__ = link = link_error = on_error = __or__
