"""The option ``chord`` of a frozen canvas: which chord's body waits for a task.

It is set for applications that freeze a chord themselves. Applying a canvas does not rely on it:
the workflow compiler or the message publisher sets it again.
"""

from __future__ import annotations

from typing import Any

from .signatures import Signature

__all__ = ("_clear_chord_option", "_strip_chord_header_links")


def _clear_chord_option(sig: Any) -> None:
    """Remove a signature from its outer chord. Tasks inside a nested chord keep their own."""
    sig["options"].pop("chord", None)
    if isinstance(sig, Signature.TYPES["chord"]):
        if sig.body is not None:
            _clear_chord_option(sig.body)
    elif isinstance(sig, Signature.TYPES["chain"]):
        for step in sig.tasks[-1:]:
            _clear_chord_option(step)
    elif isinstance(sig, Signature.TYPES["group"]):
        for task in sig.tasks:
            _clear_chord_option(task)


def _strip_chord_header_links(sig: Any) -> None:
    """Remove the ``chord`` option at every depth, so that the signature holds each task only
    once."""
    pending = [sig]
    while pending:
        each = pending.pop()
        if isinstance(each, Signature.TYPES["chord"]):
            if each.body is None:
                continue  # no body yet, so no task refers to one
            pending += [each.tasks] if isinstance(each.tasks, Signature) else each.tasks
            pending.append(each.body)
        elif isinstance(each, (Signature.TYPES["group"], Signature.TYPES["chain"])):
            pending += each.tasks
        if each is not sig:
            each["options"].pop("chord", None)
