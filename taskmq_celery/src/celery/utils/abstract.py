"""Abstract base classes that recognize tasks and signatures by their attributes."""

from __future__ import annotations

from abc import ABCMeta, abstractmethod
from typing import Any

__all__ = ("CallableSignature", "CallableTask")


class _ByMethods(ABCMeta):
    """Treats any class that has all the ``required`` methods as a subclass."""

    required: frozenset[str]

    def __subclasscheck__(cls, subclass: type) -> bool:
        if all(hasattr(subclass, name) for name in cls.required):
            return True
        return super().__subclasscheck__(subclass)

    def __instancecheck__(cls, instance: Any) -> bool:
        return all(hasattr(type(instance), name) for name in cls.required) or (
            # A proxy reports its target's class in __class__.
            all(hasattr(instance.__class__, name) for name in cls.required)
        )


class CallableTask(metaclass=_ByMethods):
    """The interface of a task. Any class with the ``required`` methods counts as a subclass."""

    @abstractmethod
    def delay(self, *args: Any, **kwargs: Any) -> Any:
        """Send the task to a worker with these arguments."""

    @abstractmethod
    def apply_async(self, *args: Any, **kwargs: Any) -> Any:
        """Send the task to a worker, with options."""

    @abstractmethod
    def apply(self, *args: Any, **kwargs: Any) -> Any:
        """Run the task in this process."""

    @classmethod
    def register(cls, other: type) -> type:
        """A class decorator that registers a virtual subclass."""
        ABCMeta.register(cls, other)
        return other

    required = frozenset({"__call__", "apply", "apply_async", "delay"})


class CallableSignature(CallableTask):
    """The interface of a signature, which can also be linked and cloned."""

    @property
    @abstractmethod
    def name(self) -> str:
        """The task's name, stored under the ``task`` key."""

    @property
    @abstractmethod
    def type(self) -> Any:
        """The task object."""

    @property
    @abstractmethod
    def app(self) -> Any:
        """The signature's app."""

    @property
    @abstractmethod
    def id(self) -> Any:
        """The task id, once the signature is frozen."""

    @property
    @abstractmethod
    def task(self) -> str:
        """The same as `name`."""

    @property
    @abstractmethod
    def args(self) -> Any:
        """Positional arguments."""

    @property
    @abstractmethod
    def kwargs(self) -> Any:
        """Keyword arguments."""

    @property
    @abstractmethod
    def options(self) -> Any:
        """The options for ``apply_async``."""

    @property
    @abstractmethod
    def subtask_type(self) -> Any:
        """The canvas type, such as ``chain`` or ``group``."""

    @property
    @abstractmethod
    def chord_size(self) -> Any:
        """The number of results that it adds to a chord's header."""

    @property
    @abstractmethod
    def immutable(self) -> bool:
        """Whether it ignores further arguments."""

    @abstractmethod
    def clone(self, args: Any = None, kwargs: Any = None) -> Any:
        """A copy, with more arguments."""

    @abstractmethod
    def freeze(
        self,
        id: str | None = None,
        group_id: str | None = None,
        chord: Any = None,
        root_id: str | None = None,
        group_index: int | None = None,
    ) -> Any:
        """Assign the task id, and return the result object."""

    @abstractmethod
    def link(self, callback: Any) -> Any:
        """Add a callback to run after success."""

    @abstractmethod
    def link_error(self, errback: Any) -> Any:
        """Add a callback to run after failure."""

    @abstractmethod
    def set(self, immutable: bool | None = None, **options: Any) -> Any:
        """Update the options."""

    @abstractmethod
    def __or__(self, other: Any) -> Any:
        """Chain this signature with another."""

    @abstractmethod
    def __invert__(self) -> Any:
        """Send the task and wait for its result."""

    required = CallableTask.required | {"clone", "freeze", "link", "link_error", "set"}
