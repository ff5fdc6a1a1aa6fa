"""The names of parameters and keys whose values are secret."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from functools import lru_cache

from taskmq.base.environment import variable_value

__all__ = ["DEFAULT_NAMES", "SecretNames"]

DEFAULT_NAMES = (
    "password",
    "passwords",
    "password_confirmation",
    "password_hash",
    "passwd",
    "passphrase",
    "secret",
    "secrets",
    "token",
    "api_key",
    "access_key",
    "encryption_key",
    "private_key",
    "secret_key",
    "signing_key",
    "authorization",
    "cookie",
    "credential",
    "credentials",
    "card_number",
    "cvv",
)
WORD = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|\d+|[^\W\d_]+")
MAX_NAME = 200
"""Only this many characters at the end of a name are read."""


class SecretNames:
    """The default names and ``extra``. A name matches if its last words are one of them, in any
    case and with any separators: ``dbPassword2`` and ``X-Api-Key`` do, ``max_tokens`` does not.

    ``TASKMQ_SECRET_NAMES`` also applies to an app whose config does not come from the environment:
    to ignore it would show secrets.
    """

    def __init__(self, extra: Iterable[str] = ()) -> None:
        variable = variable_value(os.environ, "TASKMQ_SECRET_NAMES") or ""
        self._names = _normalized((*DEFAULT_NAMES, *extra, *variable.split(",")))

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and not self._names.isdisjoint(_endings(name[-MAX_NAME:]))

    def __iter__(self) -> Iterator[str]:
        """In lower case, without separators."""
        return iter(self._names)


@lru_cache(maxsize=16)
def _normalized(names: tuple[str, ...]) -> frozenset[str]:
    return frozenset("".join(WORD.findall(name)).lower() for name in names) - {""}


@lru_cache(maxsize=4096)
def _endings(name: str) -> tuple[str, ...]:
    words = [word.lower() for word in WORD.findall(name)]
    endings = ["".join(words[start:]) for start in range(len(words))]
    return (*endings, *(ending.rstrip("0123456789") for ending in endings))
