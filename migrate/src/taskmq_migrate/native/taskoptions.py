"""Read a task decorator's options, and sort options by how they are converted."""

from __future__ import annotations

from collections.abc import Sequence

import libcst as cst

from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

__all__ = [
    "DROPPED",
    "IGNORED_BY_CELERY",
    "KEPT",
    "NATIVE",
    "RENAMED",
    "SAME",
    "decorator_options",
    "unpacked",
]

KEPT = "celery"
"""The native option that holds the options which stay Celery's."""
SAME = frozenset({"name", "bind", "queue", "expires", "throws"})
NATIVE = frozenset(
    {"ack", "convert", "hard_timeout", "rate_scope", "retry", "store_result", "timeout"}
    | {"codec", "concurrency_key", "concurrency_limit", "debounce", "debounce_max_wait", "dedup"}
    | {"dedup_ttl", "fair_key", "hold_on_dead_letter", "max_deliveries", "ordered", "rate_key"}
    | {"redeliver_on_crash", "result_ttl", "router", "unique", "unique_until"}
)
RENAMED = {"soft_time_limit": "timeout", "time_limit": "hard_timeout"}
DROPPED = frozenset(
    {
        "lazy",
        "send_events",
        "shared",
        "store_errors_even_if_ignored",
        "task_track_started",  # A setting; as an option it has no effect in Celery either.
        "trail",
    }
)
"""Options that mean nothing to a native app. They still matter while the app is Celery's."""
IGNORED_BY_CELERY = "Celery ignores this option, and a native task would not; remove it"
UNREADABLE = (
    'write each option out, as in {"queue": OPTIONS["queue"]}, '
    "or unpack a dict that is written out in this file"
)


def decorator_options(file: PythonFile, call: cst.Call) -> dict[str, cst.BaseExpression]:
    """The options of a decorator call by name, with those in ``celery=``. Raises `Unclear` if
    some cannot be seen."""
    if any(each.keyword is None and each.star != "**" for each in call.args):
        raise Unclear(UNREADABLE)
    items = [
        (None if dotted(each.keyword) == KEPT else each.keyword, each.value) for each in call.args
    ]
    return unpacked(file, items)


def unpacked(
    file: PythonFile, items: Sequence[tuple[cst.BaseExpression | None, cst.BaseExpression]]
) -> dict[str, cst.BaseExpression]:
    """The options, with each ``**DEFAULTS`` replaced by the items of that constant dict."""
    found: dict[str, cst.BaseExpression] = {}
    for key, value in items:
        if key is not None:
            name = key.value if isinstance(key, cst.Name) else literal_text(key)
            if name is None:
                raise Unclear(UNREADABLE)
            found[name] = value
            continue
        bound = file.bound_to(value)[0] if _is_only_unpacked(file, value) else value
        if isinstance(bound, cst.Call) and file.is_(bound.func, "builtins.dict"):
            found |= decorator_options(file, bound)
            continue
        if not isinstance(bound, cst.Dict):
            raise Unclear(UNREADABLE)
        keys = [each.key if isinstance(each, cst.DictElement) else None for each in bound.elements]
        if any(isinstance(each, cst.Name) for each in keys):
            raise Unclear(UNREADABLE)
        found |= unpacked(
            file, list(zip(keys, (each.value for each in bound.elements), strict=True))
        )
    return found


def _is_only_unpacked(file: PythonFile, node: cst.BaseExpression) -> bool:
    """Whether a name is used only after ``**``, so that its dict cannot have changed."""
    if not isinstance(node, cst.Name):
        return False
    parents = [file.parent(each) for each in file.nodes(cst.Name) if each.value == node.value]
    return all(
        isinstance(each, cst.AssignTarget | cst.StarredDictElement)
        or (isinstance(each, cst.Arg) and (each.star == "**" or dotted(each.keyword) == KEPT))
        for each in parents
    )
