"""Mask the secrets in the names of external schedules.

Celery names a periodic task without a name after its call, such as ``sync('acme', token='x')``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace

from .masking.declared_parameters import parameters_for_display
from .masking.job_secrets import PayloadSource, Redact
from .masking.names import SecretNames
from .masking.reprs import mask_printed
from .masking.secrets import MASK, Secrets
from .schedules import ExternalSchedule

__all__ = ["masked_schedules"]


def masked_schedules(
    runtime: PayloadSource, hook: Redact | None, schedules: Iterable[ExternalSchedule]
) -> dict[str, ExternalSchedule]:
    """The schedules as they may be shown, by their real names. Masked names that would be equal
    get a number, so that each still selects one schedule."""
    names, seen, shown = SecretNames(runtime.config.secret_names), Counter[str](), {}
    for each in schedules:
        name, call = each.name, each.name.removeprefix(each.task)
        if call != name and call.startswith("(") and call != "()":
            printed = mask_printed(call, names, parameters_for_display(runtime, each.task))
            # The hook filters JSON, so with one the whole text is masked.
            text = (
                Secrets(printed.values, names).mask(printed.text) if hook is None else f"({MASK})"
            )
            name = each.task + text
        seen[name] += 1
        name += f" #{seen[name]}" if seen[name] > 1 else ""
        detail = Secrets((), names).mask(mask_printed(each.detail, names).text)
        shown[each.name] = replace(each, name=name, detail=detail)
    return shown
