"""Warn of a loop that collects its items in a local list, which a resumed job does not get back."""

from __future__ import annotations

import logging
from functools import lru_cache
from types import FrameType

__all__ = ["LocalLists"]

logger = logging.getLogger("taskmq.steps")


class LocalLists:
    """The lists that a function has when its loop begins.

    One that grows may be a buffer of writes or a harmless summary. They look alike, so this only
    warns. It does so without any interruption, to be seen during development.
    """

    def __init__(self, frame: FrameType, loop: str) -> None:
        code = frame.f_code
        own = {*code.co_varnames, *code.co_cellvars}
        # Before Python 3.13, reading f_locals changes the dict that locals() has returned.
        variables = {} if "locals" in code.co_names else frame.f_locals
        self._loop = loop
        self._place = f"{code.co_filename}:{frame.f_lineno}"
        self._lists: list[tuple[str, list[object], int]] = [
            (name, value, len(value))
            for name, value in variables.items()
            if name in own and type(value) is list
        ]

    def check(self) -> None:
        """Call it between two items."""
        for name, value, length in self._lists:
            if len(value) > length:
                self._lists = []
                _warn_once(self._place, self._loop, name)
                return


@lru_cache(maxsize=1000)
def _warn_once(place: str, loop: str, variable: str) -> None:
    logger.warning(
        "%s: the loop over iterate(%r) adds to the list %r. After a deploy or a retry that list "
        "lacks the finished items, so writes that wait in it are lost. Pass chunks= and write "
        "each chunk inside the loop",
        place,
        loop,
        variable,
    )
