"""The setups: which servers a deployment gets, and which conditions apply to them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

from tests import services

from .brokers import RedisBroker, SentinelBroker
from .conditions import CONDITIONS


@dataclass(frozen=True)
class Setup:
    start: Callable[[ExitStack], RedisBroker]
    conditions: tuple[str, ...]
    control: str | None = None
    """The setup whose Celery observations are the floor, if Celery cannot run on this one."""
    proxied: bool = True
    """Its broker has proxies, which count connections, round trips and reply sizes."""


def standalone(stack: ExitStack) -> RedisBroker:
    return RedisBroker(stack, stack.enter_context(services.Redis()))


def without_lua(stack: ExitStack) -> RedisBroker:
    return RedisBroker(stack, stack.enter_context(services.Redis(users=[services.NO_SCRIPTING])))


def sentinel(stack: ExitStack) -> RedisBroker:
    return SentinelBroker(stack, stack.enter_context(services.SentinelSet()))


def _without(*unsupported: str) -> tuple[str, ...]:
    return tuple(name for name in CONDITIONS if name.removeprefix("sigterm-") not in unsupported)


ONE_SERVER = _without("failover", "frozen-master")
SETUPS = {
    "redis": Setup(standalone, ONE_SERVER),
    # The sentinels and the replica would use up a connection limit.
    "sentinel": Setup(
        sentinel, _without("latency", "reset", "half-open", "twenty-clients"), proxied=False
    ),
    # Celery's workers exit when scripts are denied.
    "redis-no-lua": Setup(without_lua, ONE_SERVER, control="redis"),
}
