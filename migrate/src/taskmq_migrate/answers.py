"""The decisions that only a project's maintainers can make, and their answers."""

from __future__ import annotations

import difflib
import re
from dataclasses import dataclass

from .problems import Refused

__all__ = ["ACCEPTABLE", "ASKS_SERVICES", "ASKS_STORE", "BROKER", "Answers", "or_accept"]

ACCEPTABLE = {
    "at-least-once": "A task whose worker dies runs again, instead of being lost.",
    "builtin-autoscaler": "taskmq's autoscaler replaces the custom one.",
    "current-app": "The app becomes the current app, and takes the shared tasks.",
    "late-schedules": "A missed scheduled run is made up for once, however late it is.",
    "no-inherited-priority": "A job does not inherit the priority of the task that submits it.",
    "psycopg-3": "Django uses psycopg 3, which the PostgreSQL store installs, and not psycopg2.",
    "rate-limits-apply": "The rate limits of tasks take effect.",
}
"""The differences that a project can accept, by name."""
UNACCEPTABLE = {
    "builtin-scheduler": "the entries of a custom scheduler would no longer run",
    "json-only": "JSON changes or refuses values that pickle carries",
    "no-default-rate-limit": "tasks would run without their rate limit",
    "no-direct-queues": "tasks sent to a worker's own queue would never run",
    "no-redelivery-on-failure": "tasks that rely on redelivery would be lost",
    "no-task-annotations": "tasks would lose their annotated limits, retries and hooks",
    "results-in-store": "existing results could no longer be read",
    "thread-pool": "gevent and eventlet timeouts never fire in threads",
    "utc-schedules": "schedules would run at other hours",
}
"""The differences that are refused, each with the reason."""
ASKS_STORE = "with --store"
ASKS_SERVICES = "with --service"
"""The words by which a marker names its answer."""
BROKER = "broker"
"""The answer that the broker is a job store itself."""
DRIVERS = {"redis": "redis", "rediss": "redis", "postgres": "postgres", "postgresql": "postgres"}
BY_NAME = re.compile(r"(?:env|setting):[A-Za-z_]\w*")
URL = re.compile(rf"({'|'.join(DRIVERS)})://[^\s\"'\\]+")
PASSWORD = re.compile(r"(?i)://[^/]*:[^/]*@|[?&]\w*password=")


@dataclass(frozen=True)
class Answers:
    """``store`` is a URL, ``env:NAME``, ``setting:NAME`` or `BROKER`, and ``driver`` its kind."""

    store: str = ""
    driver: str = ""
    services: tuple[str, ...] = ()
    accept: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        """Raises `Refused`. A wrong store is not repeated, because it may contain a password."""
        for name in self.accept:
            if name in UNACCEPTABLE:
                raise Refused(
                    f"accept: {name} cannot be accepted, because {UNACCEPTABLE[name]}. Remove it "
                    "from --accept or pyproject.toml; the tasks still convert, in the Celery app"
                )
            if name not in ACCEPTABLE:
                near = difflib.get_close_matches(name, ACCEPTABLE, 1)
                hint = f"did you mean {near[0]}?" if near else f"use one of {', '.join(ACCEPTABLE)}"
                raise Refused(f"accept: {name!r} is not a known difference; {hint}")
        if self.driver not in ("", *DRIVERS.values()):
            raise Refused(f"driver: write redis or postgres, not {self.driver!r}")
        if BY_NAME.fullmatch(self.store):
            if not self.driver:
                raise Refused(f"store: say what {self.store} is, with --driver redis or postgres")
        elif PASSWORD.search(self.store):
            raise Refused("store: this URL would put a password into your code; use env:NAME")
        elif self.store not in ("", BROKER) and not URL.fullmatch(self.store):
            raise Refused("store: use a Redis or PostgreSQL URL, env:NAME, setting:NAME or broker")

    @property
    def extra(self) -> str:
        """The extra of the ``celery`` package that installs the store's driver."""
        url = URL.fullmatch(self.store)
        return DRIVERS[url[1]] if url else self.store and (self.driver or "redis")


def or_accept(name: str) -> str:
    """The end of a marker for a difference that can be accepted."""
    return f". Or pass --accept {name}"
