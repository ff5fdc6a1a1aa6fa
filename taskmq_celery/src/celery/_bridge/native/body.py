"""The ``run`` of a native task's counterpart."""

from __future__ import annotations

import inspect
from types import MethodType
from typing import Any

from taskmq import Task
from taskmq.base.introspection.signatures import annotations_of, signature_of

from .run import NativeRun

__all__ = ["Body"]


class Body:
    """Looks like the user's function, because base classes bind arguments to its signature.

    It is not a function: ``functools.wraps`` would copy a function's ``__signature__``, with
    ``self``, to a wrapper of the bound method.
    """

    __slots__ = ("__dict__", "_task", "celery_task", "is_method")

    celery_task: Any

    def __init__(self, task: Task[..., Any]) -> None:
        self._task = task
        spec = task._taskmq_spec
        self.is_method = spec.is_bound or spec.declared is None
        described = spec.declared or type(task)
        vars(self).update(
            __name__=getattr(described, "__name__", task.name),
            __qualname__=getattr(described, "__qualname__", task.name),
            __module__=described.__module__,
            __doc__=described.__doc__,
            __annotations__={},
        )
        if "pydantic" in spec.celery_options:  # Celery reads the models from the annotations.
            vars(self).update(__annotations__=annotations_of(described), __wrapped__=described)

    @property
    def __signature__(self) -> inspect.Signature:
        spec = self._task._taskmq_spec
        if spec.declared is not None and spec.injection is None:
            return signature_of(spec.declared)
        own = [inspect.Parameter("self", inspect.Parameter.POSITIONAL_ONLY)] * self.is_method
        return inspect.Signature([*own, *spec.call_signature.parameters.values()])

    @property
    def __code__(self) -> object:
        spec = self._task._taskmq_spec
        return inspect.unwrap(spec.declared or spec.run).__code__

    def __get__(self, celery_task: object, owner: type | None = None) -> Any:
        return self if celery_task is None else MethodType(self, celery_task)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        task, celery_task = self._task, self.celery_task
        spec = task._taskmq_spec
        if self.is_method:
            # A test may pass its own self, as in task.run.__func__(mock, ...).
            if args[0] is not celery_task and spec.declared is not None:
                return spec.declared(*args, **kwargs)
            args = args[1:]
        if celery_task.request.called_directly:
            return NativeRun(task, celery_task).call_directly(args, kwargs)
        return NativeRun(task, celery_task).run(args, kwargs)
