"""The static policy of a task: everything the decorator takes, checked once."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import get_args

from taskmq.envelope import AckPolicy
from taskmq.errors import ConfigError
from taskmq.retry import DEFAULT_RETRY, NamedRetry, Retry
from taskmq.support.units import OptionalSeconds, convert_durations, initially
from taskmq.support.validation import (
    Check,
    boolean,
    count,
    limits_in_order,
    name_of,
    not_negative,
    one_of,
    optional,
    positive,
    priority,
)

from .limits import Rate, RateScope, UniqueUntil, check_rate, check_template
from .routes import Router, check_router

__all__ = ["TaskPolicy"]

DURATIONS = (
    "timeout",
    "hard_timeout",
    "expires",
    "result_ttl",
    "debounce",
    "debounce_max_wait",
    "dedup_ttl",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class TaskPolicy:
    """How a task's jobs are queued, run and retried, unless a call overrides it.

    ``queue``, ``store_result`` and ``redeliver_on_crash`` default to the app's configuration.
    ``timeout`` is a cooperative deadline in seconds; the processes pool interrupts the task at it,
    and kills its process at ``hard_timeout``.
    ``max_deliveries`` is how many lost workers make a job a dead letter.
    ``retry`` can name one of ``Config.retry_policies``, or be ``"default"``. ``compression``
    (``"zlib"``, ``"gzip"``, ``"bzip2"`` or ``"lzma"``) compresses the stored arguments. ``throws``
    are expected errors: they fail the job like any other, but are logged as INFO, without a
    traceback. Durations can also be given as text such as ``"5m"``, or as a ``timedelta``.

    ``rate_limit`` (``"100/m"`` or a `Rate`) limits starts and ``concurrency_limit`` limits running
    jobs, across all workers, per task or per key. With ``rate_scope="worker"`` each worker enforces
    the task's rate separately.

    ``rate_key``, ``concurrency_key``, ``fair_key`` and ``dedup`` are templates over the arguments,
    such as ``"user:{user_id}"``. ``concurrency_key`` alone means one job at a time. A queue is
    shared fairly between ``fair_key`` values. Of jobs with the same ``dedup`` key one runs, and the
    others are skipped until ``dedup_ttl`` seconds after it succeeds.

    With ``ordered``, the jobs of a concurrency key run in the order of their submits, and a job
    keeps the key while it retries or sleeps. A dead letter lets the next job go; with
    ``hold_on_dead_letter`` it keeps the key until it is replayed or deleted.

    ``unique`` is such a template too: while a job with its key waits to start, or with
    ``unique_until="finished"`` until it ends, a call stores nothing and returns that job. With
    ``debounce`` (seconds), each call replaces the waiting job's arguments and restarts its delay,
    for at most ``debounce_max_wait`` seconds after the first call.

    With ``convert=False`` annotations are ignored: values arrive as the codec decodes them, and
    calls are not checked against the signature of a decorated function. ``router`` is consulted
    before the app's (`taskmq.client.routing.Router`).
    """

    queue: str | None = None
    priority: int = 0
    retry: Retry | None = None
    timeout: OptionalSeconds = initially(None)
    hard_timeout: OptionalSeconds = initially(None)
    ack: AckPolicy = "on_success"
    expires: OptionalSeconds = initially(None)
    max_deliveries: int = 5
    redeliver_on_crash: bool | None = None
    store_result: bool | None = None
    result_ttl: OptionalSeconds = initially(None)
    codec: str | None = None
    compression: str | None = None
    rate_limit: str | Rate | None = None
    rate_scope: RateScope = "fleet"
    rate_key: str | None = None
    concurrency_key: str | None = None
    concurrency_limit: int | None = None
    ordered: bool = False
    hold_on_dead_letter: bool = False
    fair_key: str | None = None
    unique: str | None = None
    unique_until: UniqueUntil = "started"
    debounce: OptionalSeconds = initially(None)
    debounce_max_wait: OptionalSeconds = initially(None)
    dedup: str | None = None
    dedup_ttl: OptionalSeconds = initially(None)
    throws: tuple[type[BaseException], ...] = ()
    convert: bool = True
    router: Router | None = field(default=None, hash=False)

    def __post_init__(self) -> None:
        given: object = self.retry
        if isinstance(given, str):
            named = DEFAULT_RETRY if given == "default" else NamedRetry(name=given)
            object.__setattr__(self, "retry", named)
        convert_durations(self, *DURATIONS)
        object.__setattr__(self, "throws", _exception_classes(self.throws))
        for name, check in _CHECKS.items():
            check(name, getattr(self, name))
        limits_in_order(self.timeout, self.hard_timeout)
        if self.rate_key is not None and self.rate_limit is None:
            raise ConfigError("rate_key needs a rate_limit, such as rate_limit='100/m'")
        if self.rate_key is not None and self.rate_scope == "worker":
            raise ConfigError("rate_key needs rate_scope='fleet': a worker limits only whole tasks")
        self._check_uniqueness()
        if self.ordered:
            self._check_order()
        elif self.hold_on_dead_letter:
            raise ConfigError("hold_on_dead_letter needs ordered=True")

    def _check_order(self) -> None:
        if self.concurrency_key is None and self.concurrency_limit is None:
            raise ConfigError(
                "ordered=True needs a key, such as concurrency_key='{account}', or "
                "concurrency_limit=1 to order all jobs of the task"
            )
        if self.concurrency_limit not in (None, 1):
            raise ConfigError(
                "ordered=True runs one job of a key at a time; remove "
                f"concurrency_limit={self.concurrency_limit}"
            )
        if self.debounce is not None:
            raise ConfigError(
                "ordered=True cannot be combined with debounce: a later call would take the place "
                "of an earlier one. Remove one of the two"
            )

    def _check_uniqueness(self) -> None:
        if self.unique is None and (self.debounce is not None or self.unique_until != "started"):
            name = "unique_until" if self.debounce is None else "debounce"
            raise ConfigError(f"{name} needs a unique key, such as unique='{{shop}}'")
        if self.debounce is not None and self.unique_until == "finished":
            raise ConfigError(
                "debounce cannot be combined with unique_until='finished': the last call would be "
                "lost while a job runs. To run one job at a time, add concurrency_key"
            )
        longest = self.debounce_max_wait
        if longest is not None and (self.debounce is None or longest < self.debounce):
            raise ConfigError(
                f"debounce_max_wait={longest!r} needs a debounce of at most that many seconds, "
                f"got debounce={self.debounce!r}"
            )


def _exception_classes(value: object) -> tuple[type[BaseException], ...]:
    classes = tuple(value) if isinstance(value, tuple | list) else (value,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in classes):
        raise ConfigError(f"throws must be a tuple of exception classes, got {value!r}")
    return classes


def _retry(name: str, value: object) -> None:
    if not isinstance(value, Retry):
        raise ConfigError(f"{name} must be a Retry or the name of one, got {value!r}")


_CHECKS: dict[str, Check] = {
    "queue": optional(name_of),
    "priority": priority,
    "retry": optional(_retry),
    "timeout": optional(positive),
    "hard_timeout": optional(positive),
    "ack": one_of(*get_args(AckPolicy)),
    "expires": optional(positive),
    "max_deliveries": count,
    "redeliver_on_crash": optional(boolean),
    "store_result": optional(boolean),
    "result_ttl": optional(not_negative),
    "codec": optional(name_of),
    "compression": optional(one_of("zlib", "gzip", "bzip2", "lzma")),
    "rate_limit": optional(check_rate),
    "rate_scope": one_of(*get_args(RateScope)),
    "rate_key": optional(check_template),
    "concurrency_key": optional(check_template),
    "concurrency_limit": optional(count),
    "ordered": boolean,
    "hold_on_dead_letter": boolean,
    "fair_key": optional(check_template),
    "unique": optional(check_template),
    "unique_until": one_of(*get_args(UniqueUntil)),
    "debounce": optional(positive),
    "debounce_max_wait": optional(positive),
    "dedup": optional(check_template),
    "dedup_ttl": optional(positive),
    "convert": boolean,
    "router": optional(check_router),
}
