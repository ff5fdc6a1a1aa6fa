"""Tell cheaply which succeeded jobs may repeat a secret, so that the others skip the search."""

from __future__ import annotations

import os
import re
import string
from collections.abc import Sequence
from typing import TYPE_CHECKING

from taskmq.admin.masking.mapped_calls import MAPPING_TASKS
from taskmq.admin.masking.names import SecretNames
from taskmq.admin.masking.parameters import parameters_of
from taskmq.admin.masking.urls import credential_spans
from taskmq.base.environment import variable_value
from taskmq.codec import Payload
from taskmq.codec.payload_references import OFFLOADED
from taskmq.jobs.argument_reprs import REPRS
from taskmq.jobs.kept_arguments import JSON_CODECS
from taskmq.transport.documents.progress import MAX_ARGUMENT_BYTES
from taskmq.transport.documents.repeated_secrets import is_flagged

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.context import TaskContext

__all__ = ["SecretScreen", "flagged_inputs", "has_stored_more"]

NOT_IN_NAMES = bytes(set(range(256)) - set(f'{string.ascii_letters}"'.encode()))
QUOTE = ord('"')
LOWER_CASE = bytes(range(256)).lower()
NESTED_CALL = "subtask_type"
"""A key of Celery's signatures, whose positional arguments may be secret."""


class SecretScreen:
    """It may pass a job that has no secret, which only costs time."""

    def __init__(self, runtime: Runtime) -> None:
        config = runtime.config
        self._runtime, self._names = runtime, SecretNames(config.secret_names)
        self._tasks: dict[str, list[slice] | None] = {}
        """The positions of each task's secret parameters; ``None`` if it has no such parameter."""
        has_hook = config.redact or variable_value(os.environ, "TASKMQ_REDACT")
        self._passes_all = bool(has_hook) or not all(map(str.isascii, self._names))
        # Reversed, the pattern starts with a name's closing quote, which is fast to search for.
        endings = [_letters(name.encode()) for name in (*self._names, NESTED_CALL)]
        # A look at the first letters saves most strings the comparison with every name.
        first = b"".join(b"[%b]" % bytes(set(each)) for each in zip(*endings, strict=False))
        self._secret_key = re.compile(b'"(?=%b)(?:%b)' % (first, b"|".join(endings)))

    def passes(self, context: TaskContext, args: Sequence[object], result: Payload | None) -> bool:
        """``args`` are the positional arguments of the run."""
        envelope, delivery = context.envelope, context.delivery
        has_more = has_stored_more(context)
        has_result = result is not None and result.data != b"null"
        if envelope.task not in self._tasks:
            self._tasks[envelope.task] = self._secret_positions(envelope.task)
        if (positions := self._tasks[envelope.task]) is not None:
            # Without a note, readers would hide these. Progress has a copy of small arguments.
            if has_more or len(delivery.envelope) > MAX_ARGUMENT_BYTES:
                return True
            is_hidden = envelope.after or envelope.codec not in JSON_CODECS
            if has_result and (is_hidden or any(_has_values(args[each]) for each in positions)):
                return True
        if not (has_result or has_more):
            return False
        if self._passes_all or envelope.codec == OFFLOADED or envelope.task in MAPPING_TASKS:
            return True
        data = b"".join((envelope.args, envelope.kwargs))
        if delivery.inputs or context.journal:
            if flagged_inputs(context):
                return True
            data = b"".join((data, *(each.data for each in (delivery.inputs or {}).values())))
        return REPRS in envelope.headers or (QUOTE in data and self._has_secret(data))

    def _secret_positions(self, task: str) -> list[slice] | None:
        parameters, names = parameters_of(self._runtime, task), self._names
        found = [slice(n, n + 1) for n, name in enumerate(parameters.positional) if name in names]
        if parameters.rest in names:
            found.append(slice(len(parameters.positional), None))
        return found if any(name in names for name in parameters.names) else None

    def _has_secret(self, data: bytes) -> bool:
        """Whether JSON has a string that ends in a secret name, or a URL with a credential."""
        if self._secret_key.search(_letters(data)):
            return True
        text = data.decode(errors="replace")
        may_have_url = "=" in text or "%40" in text or ("@" in text and "://" in text)
        return may_have_url and any(credential_spans(text, self._names))


def has_stored_more(context: TaskContext) -> bool:
    """Whether the job may have steps, output or a history, from this run or an earlier one."""
    delivery = context.delivery
    is_repeated = delivery.deliveries > 1 or delivery.attempt > 1 or delivery.yields > 0
    return is_repeated or context.journal is not None or context.run_output is not None


def flagged_inputs(context: TaskContext) -> dict[str, Payload]:
    """By job id, the results of dependencies and children that may repeat their secrets."""
    results: dict[str, Payload | None] = dict(context.delivery.inputs or {})
    if context.journal is not None:
        records = context.journal.records
        for step in records.steps.values():
            outcomes = (step.children and records.outcome_of(step)) or ()
            results.update(zip(step.children, (each.result for each in outcomes), strict=False))
    return {
        job_id: result
        for job_id, result in results.items()
        if result is not None and (is_flagged(result) or result.codec == OFFLOADED)
    }


def _letters(data: bytes) -> bytes:
    """The letters in lower case, and the quotes, in reverse order."""
    return data.translate(LOWER_CASE, NOT_IN_NAMES)[::-1]


def _has_values(values: Sequence[object]) -> bool:
    return any(each is not None and (type(each) is not str or each) for each in values)
