"""Prepare a job's steps for the dashboard and the commands: bounded, redacted, and only JSON."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence

import msgspec

from taskmq.codec import ENCRYPTED, Payload
from taskmq.codec.payload_references import OFFLOADED
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.transport.documents.step_records import Kind

from .masking.redaction import JSON_CODECS, Redaction
from .masking.secrets import MASK
from .steps import JobSteps, StepInfo

__all__ = ["ShownStep", "ShownSteps", "shown_steps"]

MAX_VALUE = 2000
"""Characters of one value."""
MAX_LISTED = 20
"""Children of one step, and names of signals."""
HIDDEN = "hidden: it may repeat arguments that are no longer stored"


class ShownStep(msgspec.Struct, frozen=True, kw_only=True):
    """``number`` counts from 1. ``value`` is JSON text, and ``note`` says why it is missing or
    incomplete. ``children`` are the first of ``child_count``."""

    number: int
    kind: Kind
    name: str
    state: str
    at: float
    until: float | None
    items_done: int
    signals: list[str]
    children: list[str]
    child_count: int
    value: str
    note: str
    wait_id: str | None
    expects: str


class ShownSteps(msgspec.Struct, frozen=True, kw_only=True):
    """Consecutive steps out of ``total``, oldest first."""

    total: int
    steps: list[ShownStep]
    awaited_signals: list[str]
    open_waits: list[ShownStep]
    pending_signals: dict[str, int]
    """The number of signals that no wait has taken yet, by name."""


def shown_steps(
    job: JobRecord, recorded: JobSteps, redaction: Redaction, limit: int, before: int | None = None
) -> ShownSteps:
    """The last ``limit`` steps, or the last that come before the number ``before``."""
    total, is_finished = len(recorded.steps), job.state in TERMINAL
    end = total if before is None else max(0, min(total, before - 1))
    start = max(0, end - limit)
    awaited = [] if is_finished else [name for step in recorded.waiting for name in step.signals]
    pending = Counter(_names(recorded.pending_signals, redaction))
    return ShownSteps(
        total=total,
        steps=[
            _shown(number, step, redaction, is_finished=is_finished)
            for number, step in enumerate(recorded.steps[start:end], start + 1)
        ],
        awaited_signals=_names(list(dict.fromkeys(awaited))[:MAX_LISTED], redaction),
        open_waits=[
            _shown(number, step, redaction, is_finished=False)
            for number, step in enumerate(recorded.steps, 1)
            if step.wait_id and not is_finished
        ][:MAX_LISTED],
        pending_signals=dict(pending.most_common(MAX_LISTED)),
    )


def _shown(number: int, step: StepInfo, redaction: Redaction, *, is_finished: bool) -> ShownStep:
    value, note = ("", "") if step.value is None else _value(step.value, redaction)
    is_open = step.state in ("waiting", "in progress")
    return ShownStep(
        number=number,
        kind=step.kind,
        name=_names([step.name], redaction)[0],
        state="unfinished" if is_open and is_finished else step.state,
        at=step.at,
        until=step.until,
        items_done=step.count,
        signals=_names(step.signals[:MAX_LISTED], redaction),
        children=list(step.children[:MAX_LISTED]),
        child_count=len(step.children),
        value=value,
        note=note,
        wait_id=None if is_finished else step.wait_id,
        expects=redaction.without_secrets(step.expects),
    )


def _names(names: Sequence[str], redaction: Redaction) -> list[str]:
    """A task may build a name from its arguments."""
    is_hidden = redaction.lacks_repeated_secrets
    return [MASK if is_hidden else redaction.without_secrets(name) for name in names]


def _value(payload: Payload, redaction: Redaction) -> tuple[str, str]:
    """The text and the note. The hook gets the value as a ``result``, so a hook that was written
    for a task without steps covers it too."""
    if payload.codec == OFFLOADED:
        return "", "in the payload store"
    if payload.codec == ENCRYPTED:
        return "", "encrypted"
    if payload.codec not in JSON_CODECS:
        return "", f"{len(payload.data):,} bytes of {payload.codec}"
    if redaction.lacks_repeated_secrets:
        return "", HIDDEN
    try:
        value = redaction.value("result", json.loads(payload.data))
        text = json.dumps(value, ensure_ascii=False, default=str)
    except (ValueError, RecursionError):
        return "", "not valid JSON"
    text = text.encode(errors="backslashreplace").decode()  # a lone surrogate stays an escape
    note = f"the first {MAX_VALUE:,} of {len(text):,} characters" if len(text) > MAX_VALUE else ""
    return text[:MAX_VALUE], note
