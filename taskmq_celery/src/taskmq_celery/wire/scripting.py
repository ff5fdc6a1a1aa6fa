"""Find out once for each app whether its Redis broker runs Lua scripts."""

from __future__ import annotations

import time
from typing import Any, Literal, NamedTuple

from taskmq.base.first_use import driver_imports
from taskmq_celery.celery_app import CeleryApp

__all__ = ["Scripting", "detect", "known"]

Scripting = Literal["allowed", "mixed", "denied", "unknown"]
"""``mixed``: allowed, but some workers run without Lua. ``unknown``: no answer yet."""

MAX_BACKOFF = 30.0


class _Answer(NamedTuple):
    settings: tuple[Any, ...]
    scripting: Scripting
    retry_at: float
    backoff: float


def known(conf: Any) -> Scripting:
    """The result of `detect`, without connecting."""
    answer = _last_answer(conf)
    return answer.scripting if answer else "unknown"


def detect(app: CeleryApp, *, now: bool = False) -> Scripting:
    """Ask the server, unless it has answered before. Raises `ConfigError`.

    An outage decides nothing: the server is asked again after a backoff, or at once with ``now``.
    """
    last = _last_answer(app.conf)
    if last and (last.scripting != "unknown" or (not now and time.monotonic() < last.retry_at)):
        return last.scripting
    with driver_imports:
        import redis  # noqa: F401  # before its submodules: kombu may be importing it in a thread

        from taskmq_celery.wire.redis.probe import probe

    scripting: Scripting = probe(app)
    backoff = min(2 * last.backoff, MAX_BACKOFF) if last else 1.0
    answer = _Answer(_settings(app.conf), scripting, time.monotonic() + backoff, backoff)
    vars(app.conf)["_scripting"] = answer
    return scripting


def _last_answer(conf: Any) -> _Answer | None:
    answer: _Answer | None = vars(conf).get("_scripting")
    return answer if answer and answer.settings == _settings(conf) else None


def _settings(conf: Any) -> tuple[Any, ...]:
    option = (conf.broker_transport_options or {}).get("lua")
    return conf.broker_read_url, conf.broker_user, option
