"""The choices in which Celery 5.6 and 5.7 both work but differ, and the setting that decides them.

``taskmq_replaces`` names the Celery release that a program comes from. Unset, it is the version of
the installed ``celery`` distribution. No other module compares releases.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from enum import Enum
from functools import cache, lru_cache
from types import FunctionType
from typing import NamedTuple, Protocol, cast

__all__ = [
    "SETTING",
    "VARIABLE",
    "Choice",
    "Conf",
    "follows_5_6",
    "follows_5_7",
    "named_release",
    "release_of",
    "reported_version",
]

SETTING = "taskmq_replaces"
VARIABLE = "TASKMQ_REPLACES"
NEWEST = (5, 7)
DEFAULT_VERSION = "5.6.3+taskmq"


class Before(NamedTuple):
    """What Celery did before 5.7. Each text is unique, since `Enum` merges equal values."""

    behaviour: str
    first: tuple[int, int] = (0, 0)
    last: tuple[int, int] = (5, 6)
    """Only the releases from ``first`` to ``last`` behave that way."""


class Choice(Enum):
    """A point at which the releases differ."""

    # Settings and limits
    SETTING_LOOKUP = Before("ranks the spellings of a setting above the places that set it")
    GLOBAL_TIME_LIMITS = Before("leaves them to each worker, whose options override them")
    CONFLICTING_TIME_LIMITS = Before("accepts a soft limit above the hard one", last=(5, 4))
    SHARED_CONTROL_QUEUES = Before("shares control and event queues")
    ADDED_QUEUES = Before("consumes a queue that was added in code, beside --exclude-queues")
    PERSISTENT_CONNECTIONS = Before("keeps Django's connections for CONN_MAX_AGE", last=(5, 5))
    DOUBLED_PERCENT = Before("expands a placeholder after %%")

    # Calls and canvases
    SEND_TASK_OPTIONS = Before("ignores the registered task's options in send_task")
    SEND_TASK_RESULT = Before("stores the result of send_task despite ignore_result", first=(5, 6))
    NESTED_REQUESTS = Before("gives a task that calls itself an empty request", last=(5, 4))
    MAP_OPTIONS = Before("ignores the options that are set on a map")
    EMPTY_GROUPS = Before("gives [] for an empty group in a chain")
    CHORD_COUNTDOWN = Before("delays the chord's body")
    EAGER_CHAIN_STOP = Before("continues an eager chain after Ignore or Reject")
    EAGER_CHAIN_LINKS = Before("calls an eager chain's link after every step")

    # Hooks, signals and error callbacks
    HARD_LIMIT_HOOKS = Before("calls neither on_failure nor after_return at a hard time limit")
    FAILING_HOOKS = Before(
        "calls on_failure and the error callbacks if on_success or after_return raises"
    )
    REJECTED_TASKS = Before("stores no state and calls no error callback after Reject")
    GROUP_BODY_ERRBACKS = Before(
        "calls no error callback of a group's tasks if the group before it fails"
    )
    REVOKING_RUNNING_TASKS = Before("marks a running task as REVOKED at once", first=(5, 6))
    METHOD_RECEIVERS = Before("connects a method to a signal for its first instance only")
    SIGNAL_ARGUMENTS = Before("sends fewer values with three signals")
    EVENT_UTC_OFFSET = Before("rounds an event's utcoffset down")

    # Schedules
    CRONTAB_ZONE = Before("follows the time zone of nowfun")
    DAILY_INTERVALS = Before("keeps the local time across a daylight-saving change")

    # Results
    DATABASE_ROWS = Before("stores pickles, and lets a later write replace a success")
    DATABASE_DATES = Before("stores date_done in the app's time zone", first=(5, 5))
    LAZY_TABLES = Before("connects to a db+ backend at its first use", last=(5, 4))
    KEY_PREFIX_SEPARATOR = Before("appends _ to every global_keyprefix", last=(5, 4))
    KEY_PREFIX_SLASH = Before("appends _ to a global_keyprefix that ends in /")
    UTC_DATES = Before("stores date_done in UTC", last=(5, 4))
    NAIVE_DATES = Before("stores date_done without a time zone", last=(5, 3))
    RESULT_COMPRESSION = Before("stores results uncompressed")
    RESULT_OVERWRITE = Before("lets a later write replace a success")
    REPLY_QUEUES = Before("declares a transient reply queue, and sends no call details in replies")
    MEMCACHED_CLIENT = Before("uses pylibmc or python-memcached")
    EAGER_REVOKE = Before("keeps the value of an eager result that is revoked")
    ZERO_TIMEOUT = Before("waits without limit for timeout=0")


class Conf(Protocol):
    """The part of ``app.conf`` that is needed here."""

    def get(self, key: str, /) -> object: ...


LazyConf = Callable[[], Conf]
"""A function that finds the settings. It is not called if the variable names the release."""


def follows_5_6(conf: Conf | LazyConf, choice: Choice) -> bool:
    """Whether to do as Celery 5.6. Raises `ConfigError` for a value that names no release."""
    return choice.value.first <= release_of(conf) <= choice.value.last


def follows_5_7(conf: Conf | LazyConf) -> bool:
    """Whether the program comes from Celery 5.7, and so may rely on its checks of input."""
    return release_of(conf) == NEWEST


def release_of(conf: Conf | LazyConf) -> tuple[int, int]:
    """The release that applies: the one that the program names, or else the reported one."""
    return named_release(conf) or _reported_release()


def named_release(conf: Conf | LazyConf) -> tuple[int, int] | None:
    """The release that the variable or the setting names."""
    # Docker's --env-file keeps quotes.
    value: object = os.environ.get(VARIABLE, "").strip("'\" \t\r")
    value = value or (conf() if isinstance(conf, FunctionType) else cast("Conf", conf)).get(SETTING)
    return None if value is None or value == "" else _parse(str(value))


@cache
def reported_version() -> str:
    """The version of the installed ``celery`` distribution, which is ``celery.__version__``."""
    from importlib import metadata  # slower to import than `celery`

    try:
        release, label, _ = metadata.version("celery").partition("+taskmq")
    except metadata.PackageNotFoundError:
        return DEFAULT_VERSION
    # Programs split this at dots, so the taskmq release after the label is left out.
    return release + label


@cache
def _reported_release() -> tuple[int, int]:
    major, minor = re.findall("[0-9]+", reported_version())[:2]
    return min((int(major), int(minor)), NEWEST)


@lru_cache(maxsize=8)
def _parse(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"([1-9])\.([0-9]{1,2})(\.[0-9]\w*)*", text.strip())
    if found is None or (release := (int(found[1]), int(found[2]))) > NEWEST:
        from taskmq.errors import ConfigError  # a Celery app starts without it

        raise ConfigError(
            f"{SETTING} (or {VARIABLE}) must name the Celery release that this program comes from, "
            f'such as "5.4", and at most "5.7"; got {text!r}'
        )
    return release
