"""Find the facts in which the shim differs from Celery."""

from typing import Any, NamedTuple

from .facts import WHOLE

PLACEHOLDER_TYPE = "application/x-taskmq-job"
BYTES_FACTOR, BYTES_ALLOWANCE = 1.25, 4096
"""The shim may store this multiple of Celery's bytes, plus an allowance for fixed keys."""


class Difference(NamedTuple):
    """``theirs`` and ``ours`` are ``None`` where a side lacks the fact."""

    broker: str
    deployment: dict
    program: dict | None
    step: str
    kind: str
    theirs: Any
    ours: Any
    is_native: bool = False
    """Whether the shim has stored the program's first tasks as a native workflow."""


def differences(broker, deployment, theirs, ours):
    programs = {program["name"]: program for program in deployment["programs"]}
    for name in (WHOLE, *programs):
        is_native = [PLACEHOLDER_TYPE] in ours[name].values()
        for key in sorted(theirs[name].keys() | ours[name].keys()):
            step, _, kind = key.partition(":")
            values = theirs[name].get(key), ours[name].get(key)
            if not _agree(kind, *values):
                yield Difference(
                    broker, deployment, programs.get(name), step, kind, *values, is_native
                )


def _agree(kind, theirs, ours):
    if kind.startswith("bytes."):
        return ours[0] <= theirs[0] * BYTES_FACTOR + BYTES_ALLOWANCE
    if kind.startswith("readable."):
        return not ours or bool(theirs)
    if kind.startswith("event_order."):
        return ours != [False]
    return repr(theirs) == repr(ours)  # == would take 1, 1.0 and True for equal
