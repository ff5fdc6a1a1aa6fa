"""The fields of a task's policy as keyword arguments, for type checkers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from taskmq.durations import Duration
from taskmq.envelope import AckPolicy
from taskmq.retry import Retry

from .limits import Rate, RateScope, UniqueUntil
from .routes import Router

__all__ = ["PolicyOptions"]


class PolicyOptions(TypedDict, total=False):
    """The arguments of `TaskPolicy`, which describes them. A test keeps the two equal.

    The decorators take `taskmq.client.decorators.TaskOptions`, which adds the hooks.
    """

    queue: str | None
    priority: int
    retry: Retry | str | None
    timeout: Duration | None
    hard_timeout: Duration | None
    ack: AckPolicy
    expires: Duration | None
    max_deliveries: int
    redeliver_on_crash: bool | None
    store_result: bool | None
    result_ttl: Duration | None
    codec: str | None
    compression: str | None
    rate_limit: str | Rate | None
    rate_scope: RateScope
    rate_key: str | None
    concurrency_key: str | None
    concurrency_limit: int | None
    ordered: bool
    hold_on_dead_letter: bool
    fair_key: str | None
    unique: str | None
    unique_until: UniqueUntil
    debounce: Duration | None
    debounce_max_wait: Duration | None
    dedup: str | None
    dedup_ttl: Duration | None
    throws: type[BaseException] | Sequence[type[BaseException]]
    convert: bool
    router: Router | None
