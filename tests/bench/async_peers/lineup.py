"""The contestants, and which of them are compared."""

from __future__ import annotations

import sys
from collections.abc import Collection
from dataclasses import dataclass, replace
from pathlib import Path

from tests.bench.environments import environment

DJANGO = "django>=6,<7"
REQUIREMENTS = {
    "ardiq": ("ardiq==1.2.0",),
    "streaq": ("streaq==7.2.0",),
    "pydocket": ("pydocket==0.36.4", "hiredis"),
    "repid": ("repid[amqp,redis]==2.1.4", "hiredis", "typing-extensions"),
    "oban": ("oban==0.7.0",),
    "django-vtasks": ("django-vtasks[valkey]==3.2.0", DJANGO, "psycopg[binary]"),
    "django-tasks-db": ("django-tasks-db==0.13.0", DJANGO, "psycopg[binary]"),
}
NATIVE, CELERY, DJANGO_TASKS = "taskmq", "taskmq-celery", "taskmq-django"
OURS = (NATIVE, CELERY, DJANGO_TASKS)


@dataclass(frozen=True)
class Group:
    """Contestants that do the same work on one store. Each of ours is compared with each peer."""

    title: str
    store: str
    ours: tuple[str, ...]
    peers: tuple[str, ...]
    stores_results: bool


GROUPS = (
    Group("Redis", "redis", (NATIVE,), ("ardiq", "streaq", "pydocket"), True),
    Group("Redis, no results", "redis", (NATIVE,), ("repid",), False),
    Group("django.tasks on Redis", "redis", (DJANGO_TASKS,), ("django-vtasks",), True),
    Group("PostgreSQL", "postgres", (NATIVE,), ("oban",), True),
    Group(
        "django.tasks on PostgreSQL",
        "postgres",
        (DJANGO_TASKS,),
        ("django-vtasks", "django-tasks-db"),
        True,
    ),
    Group("RabbitMQ, no results", "rabbitmq", (NATIVE, CELERY), ("repid",), False),
)
STORES = tuple(dict.fromkeys(group.store for group in GROUPS))


def select_groups(stores: Collection[str], names: Collection[str]) -> list[Group]:
    """The groups on these stores, reduced to these contestants, that still have both sides."""
    reduced = (
        replace(
            group,
            ours=tuple(name for name in group.ours if name in names),
            peers=tuple(name for name in group.peers if name in names),
        )
        for group in GROUPS
    )
    return [group for group in reduced if group.store in stores and group.ours and group.peers]


def interpreter_of(name: str) -> Path:
    """A peer's environment has the same Python as ours. It is created if it is missing."""
    if name in OURS:
        return Path(sys.executable)
    return environment(f"{name}-{sys.implementation.cache_tag}", REQUIREMENTS[name])
