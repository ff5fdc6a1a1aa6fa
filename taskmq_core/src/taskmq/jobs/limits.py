"""Concurrency and rate limits: their values and arithmetic.

A limit has a *gate*: the name that all jobs under it share in a store. A concurrency gate is open
while fewer than ``amount`` of its jobs run. A rate gate has a *bucket* for each rate, which uses
the generic cell rate algorithm (GCRA): its state is the theoretical arrival time of the next unit,
and a job may start up to ``burst - 1`` intervals before that. A bucket counts one *measure*.
Measure 0 is starts, and the others are the costs that the task's rates name.
"""

from __future__ import annotations

import re
import string
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal

import msgspec

from taskmq.base.units import Seconds, convert_durations, initially
from taskmq.base.validation import count, positive
from taskmq.codec.set_text import sort_sets_in_text
from taskmq.errors import ConfigError

__all__ = [
    "KEY_PREFIX",
    "MAX_AMOUNT",
    "MERGING_KEYS",
    "NO_RATE",
    "UNITS",
    "Bucket",
    "Buckets",
    "Capacity",
    "Fair",
    "KeyFormatter",
    "Limit",
    "Rate",
    "RateScope",
    "Unique",
    "UniqueUntil",
    "buckets_of",
    "check_rate",
    "check_rates",
    "check_template",
    "concurrency_gate",
    "cost_name",
    "entry_name",
    "ordered_limit",
    "rate_limit",
    "rate_of",
    "rates_of",
    "render",
    "task_rate_limit",
    "template_names",
    "without_lengths",
]

UNITS = {"s": 1.0, "m": 60.0, "h": 3600.0, "d": 86_400.0}
RATE = re.compile(r"\s*(\d+)\s*(?:/|per\s)\s*([smhd]|(?:sec|second|min|minute|hr|hour|day)s?)\s*")
DEFAULT_BURST_SECONDS = 0.1
"""The default burst, in seconds of the rate: enough for batching."""
MAX_AMOUNT = 10**14
"""Every store can compute with it exactly."""
MAX_KEY_LENGTH = 500
MERGING_KEYS = ("unique", "dedup")
"""The options whose keys drop a call, so that different values must never give the same key."""
LENGTHS = re.compile(r" #lengths(:\d+)+$")

RateScope = Literal["fleet", "worker"]
"""Where a rate is enforced: in the store for all workers, or in each worker separately."""
UniqueUntil = Literal["started", "finished"]
"""How long a job absorbs further calls with its unique key."""


class Bucket(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """``amount`` units in ``per`` seconds, ``burst`` of them at once after a pause."""

    amount: int
    per: float
    burst: int
    name: str = ""
    """From its cost and period, so that it keeps its debt when other rates are added or removed.
    Empty for the first bucket of starts if its period is a second or less."""
    cost: str = ""
    """A checksum of the cost's template, by which an override finds its measure."""

    @property
    def interval(self) -> float:
        return self.per / self.amount

    @property
    def tolerance(self) -> float:
        """How many seconds before its theoretical arrival time a job may start."""
        return (self.burst - 1) * self.interval


Buckets = tuple[tuple[Bucket, ...], ...]
"""By measure, and then by period."""
NO_RATE = Bucket(1_000_000, 1.0, 1000)
"""The numbers of a rate limit that does not count starts."""


class Limit(msgspec.Struct, frozen=True, omit_defaults=True):
    """``concurrency``: at most ``amount`` jobs with this key run at once. ``rate``: at most
    ``amount`` start in ``per`` seconds, ``burst`` of them at once after a pause.

    The numbers are those at the submit. A store prefers the ones that workers have declared."""

    kind: Literal["concurrency", "rate"]
    key: str
    amount: int = 1
    per: float = 0.0
    burst: int = 1
    ordered: bool = False
    """The key's ordered jobs run in the order of their submits. It needs a concurrency limit of 1
    that is the first of its job's limits."""
    hold: bool = False
    """As a dead letter, the ordered job keeps its place."""
    child: bool = False
    """A running job has added the ordered job, so an earlier job of the key may depend on it."""
    parent: str = ""
    """The id of that job, if it or an ancestor has the key. Its children have their own order."""
    rates: Buckets | None = None
    """All buckets, unless the only one is that of ``amount``, ``per`` and ``burst``."""
    costs: tuple[float, ...] = ()
    """The job's cost in each measure after the first."""
    templates: tuple[str, ...] = ()
    """Those of the key and of the costs. The first is empty for a key that has no template."""

    def __post_init__(self) -> None:
        if self.amount < 1 or self.burst < 1 or (self.kind == "rate" and not self.per > 0):
            raise ValueError(f"invalid limit: {self.amount} per {self.per} s, burst {self.burst}")
        if self.ordered and (self.kind, self.amount) != ("concurrency", 1):
            raise ValueError("invalid limit: only a concurrency limit of 1 can be ordered")

    @property
    def gate(self) -> str:
        """The name shared by all jobs under this limit."""
        return f"{self.kind}:{self.key}"

    @property
    def order_gate(self) -> str:
        """The gate that holds an ordered job until it is the first of its key."""
        return f"order:{self.parent}:{self.key}"

    @property
    def interval(self) -> float:
        """Seconds between evenly spaced jobs."""
        return self.per / self.amount

    @property
    def buckets(self) -> Buckets:
        """Those of a rate limit."""
        return ((Bucket(self.amount, self.per, self.burst),),) if self.rates is None else self.rates

    @property
    def is_of_queue(self) -> bool:
        """Whether it comes from a queue, and not from the job's task."""
        return self.kind == "rate" and self.key.startswith("queue:") and not self.templates


class Capacity(msgspec.Struct, frozen=True):
    """The maximum number of waiting jobs in a queue, and the overflow policy."""

    limit: int
    overflow: Literal["reject", "drop_oldest"] = "reject"


class Fair(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job's fair-queueing key and its weight."""

    key: str
    weight: float = 1.0


class Unique(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job's unique key. With ``debounce``, a call replaces the waiting job, and delays it until
    that job's ``deadline`` at most."""

    key: str
    until: UniqueUntil = "started"
    debounce: bool = False
    deadline: float | None = None
    excluded: tuple[str, ...] = ()
    """The ids of jobs that the call must not be merged into, such as its own caller."""
    result_ttl: float | None = None
    """Set if the call keeps its result for another time than its task does; 0 if it keeps none. The
    call is then merged only with calls that have the same value."""


def concurrency_gate(limits: Iterable[Limit]) -> str | None:
    """The gate of the concurrency limit among ``limits``, if any."""
    return next((limit.gate for limit in limits if limit.kind == "concurrency"), None)


def ordered_limit(limits: Sequence[Limit]) -> Limit | None:
    """The ordered limit among a job's ``limits``, if any."""
    return limits[0] if limits and limits[0].ordered else None


def task_rate_limit(limits: Iterable[Limit]) -> Limit | None:
    """The rate limit among a job's ``limits`` that comes from its task, if any."""
    return next((each for each in limits if each.kind == "rate" and not each.is_of_queue), None)


def rate_limit(
    key: str, rates: Buckets, costs: tuple[float, ...] = (), templates: tuple[str, ...] = ()
) -> Limit:
    """The `Limit` of a job under these buckets."""
    first = rates[0][0] if rates and rates[0] else NO_RATE
    return Limit(
        "rate",
        key,
        first.amount,
        first.per,
        first.burst,
        rates=None if rates == ((first,),) else rates,
        costs=costs,
        templates=templates if any(templates) else (),
    )


# -- parsing -------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Rate:
    """At most ``amount`` evenly spaced starts in ``per`` seconds.

    With ``cost``, a template over the arguments such as ``"{tokens}"``, it counts that many units
    for a job. After an idle period, ``burst`` starts or units may pass at once. The default is a
    tenth of a second's worth, and at least 1. Raises `ConfigError`.

    >>> Rate.parse("100/m") == Rate(100, per=60.0)
    True
    """

    amount: int
    per: Seconds = initially(1.0)
    burst: int | None = None
    cost: str | None = None

    def __post_init__(self) -> None:
        convert_durations(self, "per", label="Rate.")
        count("Rate.amount", self.amount)
        positive("Rate.per", self.per)
        if self.burst is not None:
            count("Rate.burst", self.burst)
        if self.cost is not None:
            check_template("Rate.cost", self.cost, example="{tokens}")
            if not template_names(self.cost):
                raise ConfigError(
                    f"Rate.cost must name an argument in braces, such as '{{tokens}}', "
                    f"got {self.cost!r}"
                )
        if self.amount > MAX_AMOUNT or (self.burst or 0) > MAX_AMOUNT:
            raise ConfigError(f"Rate.amount and Rate.burst must be at most {MAX_AMOUNT:,}")

    @classmethod
    def parse(cls, text: str, name: str = "rate") -> Rate:
        """A rate as text: ``10/s``, ``100/m``, ``5/hour``, ``1000/d``. Raises `ConfigError`."""
        match = RATE.fullmatch(text)
        if match is None or int(match[1]) < 1:
            raise ConfigError(
                f"{name} must be like '10/s', '100/m', '5/h' or '1000/d', or a Rate, got {text!r}"
            )
        return cls(int(match[1]), UNITS[match[2][0]])

    @property
    def bucket(self) -> Bucket:
        burst = self.burst or max(1, int(self.amount / self.per * DEFAULT_BURST_SECONDS))
        return Bucket(self.amount, float(self.per), min(burst, MAX_AMOUNT))

    def limit(self, key: str) -> Limit:
        """The `Limit` for a job with this key."""
        return rate_limit(key, ((self.bucket,),))


def rate_of(rate: str | Rate) -> Rate:
    """Convert an already validated rate to a `Rate`."""
    return Rate.parse(rate) if isinstance(rate, str) else rate


def rates_of(rates: str | Rate | Sequence[str | Rate] | None) -> tuple[Rate, ...]:
    """Convert an already validated ``rate_limit``."""
    return (rate_of(rates),) if isinstance(rates, str | Rate) else tuple(map(rate_of, rates or ()))


def buckets_of(rates: Sequence[Rate], costs: Sequence[str]) -> Buckets:
    """``costs`` are the templates of the measures after the first."""
    by_period = sorted(rates, key=lambda rate: rate.per)
    measures = (None, *costs) if rates else ()
    return tuple(tuple(_named([x for x in by_period if x.cost == m])) for m in measures)


def _named(rates: Sequence[Rate]) -> Iterator[Bucket]:
    """The buckets of one measure."""
    for index, rate in enumerate(rates):
        repeats = sum(each.per == rate.per for each in rates[:index])
        is_named = index or rate.cost or rate.per > 1
        name = _checksum(f"{rate.cost} {float(rate.per)} {repeats}") if is_named else ""
        yield msgspec.structs.replace(rate.bucket, name=name, cost=_checksum(rate.cost or ""))


def _checksum(text: str) -> str:
    return text and f"{zlib.crc32(text.encode()):08x}"


def check_rate(name: str, value: object) -> None:
    """A rate of starts, as text or as a `Rate`."""
    if isinstance(value, str):
        Rate.parse(value, name)
    elif not isinstance(value, Rate):
        raise ConfigError(f"{name} must be like '100/m', or a Rate, got {value!r}")
    elif value.cost is not None:
        raise ConfigError(f"{name} cannot have a cost: only a task's fleet-wide rate_limit can")


def check_rates(name: str, value: object) -> None:
    """A rate or a list of rates, which may have costs."""
    rates = value if isinstance(value, list | tuple) else [value]
    if not rates:
        raise ConfigError(f"{name} is an empty list: give it a rate, or leave it out")
    for rate in rates:
        if not isinstance(rate, Rate):
            check_rate(name, rate)


# -- keys from arguments -------------------------------------------------------------------------


def template_names(template: str) -> list[str]:
    """The arguments that a template names, e.g. ``user_id`` in ``"user:{user_id}"``."""
    fields = [field for _, field, _, _ in string.Formatter().parse(template) if field is not None]
    return [re.split(r"[.\[]", field, maxsplit=1)[0] for field in fields]


def cost_name(template: str) -> str:
    """What people call a cost: ``tokens`` for ``"{tokens}"`` and for ``"{request.tokens}"``."""
    field = next(field for _, field, _, _ in string.Formatter().parse(template) if field)
    return str(re.findall(r"\w+", field)[-1])


def check_template(name: str, value: object, example: str = "user:{user_id}") -> None:
    """Validate a template: text with argument names in braces."""
    try:
        if not isinstance(value, str) or not value:
            raise ValueError
        if all(argument.isidentifier() for argument in template_names(value)):
            return
    except ValueError:
        pass
    raise ConfigError(
        f"{name} must be text with arguments by name, such as {example!r}, got {value!r}"
    )


class KeyFormatter(string.Formatter):
    """Sorts the sets in a field's text, which have another order in each process."""

    def convert_field(self, value: object, conversion: str | None) -> object:
        converted: object = super().convert_field(value, conversion)
        text = str(converted)
        stable = sort_sets_in_text(text, value)
        return converted if stable == text else stable


def render(
    name: str,
    template: str,
    arguments: Mapping[str, object],
    *,
    is_merging: bool = False,
    formatter: KeyFormatter | None = None,
) -> str:
    """The key that a template gives for some arguments. ``is_merging``: it is one of the
    `MERGING_KEYS`. Raises `ConfigError`."""

    def fill(text: str) -> str:
        if formatter is None and "{" not in (filled := text.format_map(arguments)):
            return filled  # it has no set
        return (formatter or KeyFormatter()).vformat(text, (), arguments)

    try:
        key = fill(template)
        values = [(fill(field), text) for field, text in _inner_fields(template) if is_merging]
    except Exception as error:
        wrong = f"{type(error).__name__}: {error}"
        raise ConfigError(f"{name}={template!r} does not fit the arguments: {wrong}") from None
    if not 0 < len(key) <= MAX_KEY_LENGTH:
        raise ConfigError(
            f"{name}={template!r} gives a key of {len(key)} characters; "
            f"the length must be 1 to {MAX_KEY_LENGTH}"
        )
    # "{a}:{b}" gives "1:2:3" in two ways. The one that splits at the first ":" keeps the plain key.
    if all((value + text).find(text) == len(value) for value, text in values):
        return key
    return f"{key} #lengths:{':'.join(str(len(value)) for value, _ in values)}"


def without_lengths(key: str) -> str:
    """A key without the suffix that `render` adds to an ambiguous one."""
    return LENGTHS.sub("", key)


@lru_cache(maxsize=1000)
def _inner_fields(template: str) -> tuple[tuple[str, str], ...]:
    """Each field of a template but the last, with the text up to the next field."""
    fields: list[tuple[str, str]] = []
    for text, name, spec, conversion in string.Formatter().parse(template):
        if fields:
            fields[-1] = fields[-1][0], fields[-1][1] + text
        if name is not None:
            fields.append((f"{{{name}{f'!{conversion}' if conversion else ''}:{spec}}}", ""))
    return tuple(fields[:-1])


KEY_PREFIX = "taskmq-unique:"
"""The start of a unique key's name in the store. It is part of the stored format."""


def entry_name(task: str, unique: Unique) -> str:
    """The name of a unique key in the store. Each task has its own keys."""
    variant = "" if unique.result_ttl is None else f"/{float(unique.result_ttl)}"
    return f"{KEY_PREFIX}{len(task)}:{task}{variant}:{unique.key}"
