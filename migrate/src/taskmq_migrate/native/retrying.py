"""Build a native retry policy from a Celery task's options."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import (
    Arguments,
    Part,
    Parts,
    comma_separated,
    dict_items,
    is_literal,
    number,
    operand,
)
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .settingvalues import all_values

__all__ = [
    "OPTIONS",
    "Policy",
    "check_own_retries",
    "policy_of",
    "redelivers_on_crash",
]

OPTIONS = frozenset(
    {"autoretry_for", "default_retry_delay", "dont_autoretry_for", "max_retries", "retry_backoff"}
    | {"retry_backoff_max", "retry_jitter", "retry_kwargs"}
)
ONLY_AUTOMATIC = frozenset({"retry_backoff", "retry_backoff_max", "retry_jitter", "retry_kwargs"})
"""Options that have no effect without ``autoretry_for``."""
CELERYS_ATTEMPTS = ("4",)
DELAY = "180"  # seconds: Celery's default_retry_delay
MAX_DELAY = 600  # seconds; the default in both Celery and taskmq
FIXED = 'backoff="fixed"'
CELERY_DEFAULTS = frozenset(
    {"max_attempts=4", FIXED, f"base={DELAY}", "jitter=False", "retry_on=()"}
)
NATIVE_DEFAULTS = frozenset({"base=1", f"max_delay={MAX_DELAY}", "retry_on=(Exception,)"})


@dataclass
class Policy:
    """Arguments of ``Retry(…)``, in the order in which they are written."""

    parts: list[tuple[Part, ...]] = field(default_factory=list)

    def add(self, name: str, *value: Part) -> None:
        self.parts.append((f"{name}=", *value))

    def shortest(self, file: PythonFile) -> tuple[str, list[tuple[Part, ...]]]:
        """The callable whose defaults fit best, and the arguments that differ from them."""
        written = {
            "".join(one if isinstance(one, str) else file.source(one) for one in each): each
            for each in self.parts
        }
        if FIXED not in written:
            return "taskmq.Retry", [
                each for text, each in written.items() if text not in NATIVE_DEFAULTS
            ]
        differing = [each for text, each in written.items() if text not in CELERY_DEFAULTS]
        return "taskmq.compat.celery_retry", differing


def policy_of(
    file: PythonFile, options: dict[str, cst.BaseExpression], asks_itself: bool
) -> Policy | None:
    """The retry policy for these options; None if they have no effect and the task never requests
    a retry.

    ``asks_itself`` is whether the body calls ``self.retry``. Raises `Unclear`.
    """
    given = {name: value for name, value in options.items() if name in OPTIONS}
    if given.keys() <= ONLY_AUTOMATIC and not asks_itself:
        return None
    extra: dict[str, cst.BaseExpression] = {}
    if "retry_kwargs" in given and "autoretry_for" in given:
        found = dict_items(given["retry_kwargs"])
        if found is None or not found.keys() <= {"max_retries", "countdown"}:
            raise Unclear("retry_kwargs must be a dict literal with only max_retries and countdown")
        extra = found
    policy = Policy()
    attempts = _attempts(file, given.get("max_retries"), CELERYS_ATTEMPTS, "None")
    policy.add("max_attempts", *_attempts(file, extra.get("max_retries"), attempts, *attempts))
    automatic = "autoretry_for" in given
    backoff = given.get("retry_backoff") if automatic else None
    if backoff is not None and not _is_off(backoff):
        _exponential(file, policy, backoff, given)
    else:
        _fixed(file, policy, extra.get("countdown", given.get("default_retry_delay")))
    policy.add("retry_on", *(_classes(file, given["autoretry_for"]) if automatic else ("()",)))
    if "dont_autoretry_for" in given:
        policy.add("give_up_on", *_classes(file, given["dont_autoretry_for"]))
    return policy


def redelivers_on_crash(file: PythonFile, options: dict[str, cst.BaseExpression]) -> bool:
    """Whether a task's own options make Celery run it again after its child process died. That
    takes both ``acks_late`` and ``reject_on_worker_lost``, each from the task or from the app."""

    def is_on(name: str) -> bool:
        if name in options:
            return is_literal(options[name], "True")
        may_be_inherited = name == "acks_late" and "base" in options
        return may_be_inherited or any(
            each not in ("False", "None") for each in all_values(file.facts, f"task_{name}")
        )

    names = ("acks_late", "reject_on_worker_lost")
    return any(name in options for name in names) and all(map(is_on, names))


def check_own_retries(
    file: PythonFile, function: cst.FunctionDef, given: dict[str, cst.BaseExpression]
) -> None:
    """Raises `Unclear` if automatic retries and ``self.retry`` would need two policies."""
    calls = _own_retries(file, function)
    if not calls or "autoretry_for" not in given:
        return
    extra = dict_items(given.get("retry_kwargs")) or {}
    has_backoff = "retry_backoff" in given and not _is_off(given["retry_backoff"])
    if "max_retries" in extra or any(
        "max_retries" in Arguments.of(each).keywords for each in calls
    ):
        raise Unclear(
            "self.retry and autoretry_for have different limits; "
            "give max_retries only to the decorator"
        )
    lacks_delay = any("countdown" not in Arguments.of(each).keywords for each in calls)
    if lacks_delay and (has_backoff or "countdown" in extra):
        raise Unclear("self.retry and autoretry_for have different delays; pass countdown=")


def _own_retries(file: PythonFile, function: cst.FunctionDef) -> list[cst.Call]:
    parameters = [*function.params.posonly_params, *function.params.params]
    if not function.decorators:
        return []
    owners = [function.name, *(each.name for each in parameters[:1])]
    wanted = {f"{each.value}.retry" for each in owners}
    return [
        call
        for call in file.nodes(cst.Call)
        if type(call.func) is cst.Attribute
        and call.func.attr.value == "retry"
        and dotted(call.func) in wanted
        and any(each is function for each in file.ancestors(call))
    ]


def _attempts(
    file: PythonFile, retries: cst.BaseExpression | None, unset: Parts, *for_none: Part
) -> Parts:
    """Celery counts retries; taskmq also counts the first run. ``None`` means no limit as a task's
    option, and the task's limit in ``retry_kwargs``."""
    if retries is None:
        return unset
    if is_literal(retries, "None"):
        return for_none
    value = number(retries)
    if value is not None:
        return (str(int(value) + 1),)
    written = operand(file, retries)
    is_optional = any(key_of(retries) in each.may_be_none for each in file.facts.modules.values())
    origin = file.code(file.bound_to(retries)[0] or retries)
    if not is_optional and not re.search(r"\bNone\b", origin):
        return (*written, " + 1")
    code = "".join(each if isinstance(each, str) else file.source(each) for each in written)
    return (f"{code} + 1 if {code} is not None else ", *for_none)


def _is_off(backoff: cst.BaseExpression) -> bool:
    return is_literal(backoff, "False") or number(backoff) == 0


def _exponential(
    file: PythonFile,
    policy: Policy,
    backoff: cst.BaseExpression,
    given: dict[str, cst.BaseExpression],
) -> None:
    if not is_literal(backoff, "True"):
        factor = number(backoff) or number(file.bound_to(backoff)[0])
        if not factor:
            raise Unclear("retry_backoff must be True, a number, or a constant of this module")
        used = int(max(1, factor))  # by Celery
        policy.add("base", file.whole(backoff) if used == factor else str(used))
    if "retry_backoff_max" in given:
        policy.add("max_delay", file.whole(given["retry_backoff_max"]))
    jitter = given.get("retry_jitter")
    if jitter is not None and not is_literal(jitter, "True", "False"):
        raise Unclear("retry_jitter must be written as True or False")
    policy.add("jitter", "False" if is_literal(jitter, "False") else '"full"')


def _fixed(file: PythonFile, policy: Policy, delay: cst.BaseExpression | None) -> None:
    policy.add("backoff", '"fixed"')
    policy.add("base", file.whole(delay) if delay is not None else DELAY)
    value = number(file.bound_to(delay)[0] or delay) if delay is not None else float(DELAY)
    if delay is not None and (value is None or value > MAX_DELAY):
        policy.add("max_delay", file.whole(delay))
    policy.add("jitter", "False")


def _classes(file: PythonFile, node: cst.BaseExpression) -> tuple[Part, ...]:
    if isinstance(node, cst.Tuple):
        return (file.whole(node),)
    if isinstance(node, cst.List) and all(isinstance(each, cst.Element) for each in node.elements):
        names = comma_separated([(file.whole(each.value),) for each in node.elements])
        return ("(", *names, ",)" if len(node.elements) == 1 else ")")
    return ("tuple(", file.whole(node), ")")
