"""A stand-in for a row that was deleted before the steps of its item had all run."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import NoReturn

__all__ = ["DeletedRow"]


class DeletedRow:
    """It has only the primary key, which is enough to pass recorded steps and to finish a purge.
    Any other use calls ``fail``."""

    def __init__(
        self, model: type, ids: Mapping[str, object], fail: Callable[[], NoReturn]
    ) -> None:
        vars(self).update(ids)
        self._model, self._fail = model, fail

    def delete(self, *args: object, **kwargs: object) -> None:
        """Django's method. The row is gone already."""

    def __getattr__(self, name: str) -> object:
        if name.startswith("_"):  # such as a library's check for its own objects
            raise AttributeError(name)
        if inspect.isfunction(getattr(self._model, name, None)):  # a recorded step never calls it
            return lambda *args, **kwargs: self._fail()
        return self._fail()
