"""Choose the options that stay Celery's while the app is a Celery app: ``celery={...}``."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import libcst as cst

from taskmq_migrate.edits.arguments import Parts, dict_items, is_literal, number
from taskmq_migrate.index.facts import UNKNOWN
from taskmq_migrate.model import NewImport
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .bodies import bound_parameter
from .layout import Option, unchanged
from .optionrewrite import is_lasting, native_options
from .retrying import OPTIONS as RETRY_OPTIONS
from .settingvalues import all_values, literal
from .taskclasses import is_known_base, policy_options
from .taskoptions import KEPT, RENAMED, SAME

__all__ = ["OF_FUNCTION", "WITHOUT_APP", "kept_option", "split_options"]

EXACT = SAME | RENAMED.keys() | {"base", "compression", "ignore_result", "rate_limit"}
"""Options whose native form, if they have one, gives the Celery task the same behaviour."""
OF_FUNCTION = frozenset({"base", "bind", "name"})
WITHOUT_APP = "<without an app>"
"""In `Facts.mocks`, for a task that needs Celery's default app. An empty ``celery=`` gives it."""
EXCEPTIONS = frozenset({"autoretry_for", "dont_autoretry_for"})


def split_options(
    file: PythonFile, at: cst.CSTNode, arguments: Sequence[cst.Arg], task: cst.FunctionDef | None
) -> tuple[list[Option], tuple[NewImport, ...]]:
    """Native options where they are exact, and ``celery=`` with the others."""
    given = {each.keyword.value: each.value for each in arguments if each.keyword}
    names = given.keys() & OF_FUNCTION
    apps = file.resolver.raw(at.value) if isinstance(at, cst.Attribute) else ()
    is_seen = any(file.facts.has_own_maker(each, file.path) for each in apps)  # It gets them all.
    if len(given) == len(arguments) and not is_seen:  # A dict after ** may hold anything.
        names = {name for name in given if _is_exact(file, at, {name: given[name]})}
        limits = {name: given[name] for name in names & RENAMED.keys()}
        names -= set() if _converts(file, at, limits) else limits.keys()
        names |= given.keys() & RETRY_OPTIONS if _is_exact_policy(file, at, given, task) else set()
    options, imports = native_options(
        file, at, {n: v for n, v in given.items() if n in names}, task
    )
    rest = [each for each in arguments if dotted(each.keyword) not in names]
    is_shared = task is not None and file.is_(at, "celery.shared_task")
    needs_app = is_shared and task and file.facts.is_mocked(task.name.value, WITHOUT_APP)
    is_called = is_seen and not arguments and isinstance(file.parent(at), cst.Call)
    return [*options, *kept_option(file, rest, is_needed=bool(needs_app or is_called))], imports


def kept_option(file: PythonFile, arguments: Sequence[cst.Arg], *, is_needed: bool) -> list[Option]:
    """``celery=`` for these keywords and ``**`` arguments, if there are any or it ``is_needed``."""
    if len(arguments) == 1 and arguments[0].star:
        return [Option((f"{KEPT}=", file.whole(arguments[0].value)))]
    items: list[Parts] = [
        (f'"{each.keyword.value}": ', file.whole(each.value))
        if each.keyword
        else unchanged(file, each).parts
        for each in arguments
    ]
    names = frozenset(dotted(each.keyword) for each in arguments)
    if not items:
        return [Option((f"{KEPT}={{}}",))] if is_needed else []
    return [Option((f"{KEPT}=",), names, items, "{}")]


def _converts(file: PythonFile, at: cst.CSTNode, given: dict[str, cst.BaseExpression]) -> bool:
    with suppress(Unclear):
        native_options(file, at, given, None)
        return True
    return False


def _is_exact(file: PythonFile, at: cst.CSTNode, given: dict[str, cst.BaseExpression]) -> bool:
    ((name, value),) = given.items()
    if name == "acks_late":  # True also lets a task requeue its message.
        return is_literal(value, "False")
    if name == "priority":
        return not is_lasting(file, name, value)
    if name == "serializer":
        defaults = set(map(literal, all_values(file.facts, "task_serializer")))
        return defaults == {"json"} and _converts(file, at, given)
    if name == "queue" and isinstance(made := file.bound_to(value)[0] or value, cst.Call):
        return not dotted(made.func).endswith("Queue")
    return name in EXACT and not file.facts.is_mocked("", name) and _converts(file, at, given)


def _is_exact_policy(
    file: PythonFile,
    at: cst.CSTNode,
    given: dict[str, cst.BaseExpression],
    task: cst.FunctionDef | None,
) -> bool:
    """Whether one policy of constants says all about the task's retries."""
    facts, own = file.facts, {name: given[name] for name in given.keys() & RETRY_OPTIONS}
    inherited = facts.default_task_members
    if (base := given.get("base")) is not None:
        inherited |= policy_options(file, base) if is_known_base(file, base) else {UNKNOWN}
    extra = dict_items(own.get("retry_kwargs")) or {}
    amounts = [each for name, each in own.items() if name not in EXCEPTIONS | {"retry_kwargs"}]
    are_constant = all(
        is_literal(each, "True", "False", "None")
        or number(file.bound_to(each)[0] or each) is not None
        for each in (*amounts, *extra.values())
    )
    watched = own.keys() - {"max_retries", "default_retry_delay"}
    if "autoretry_for" in own:
        watched |= RETRY_OPTIONS - (
            {"default_retry_delay"} if extra else {"max_retries", "default_retry_delay"}
        )
        watched |= {"retry"}
    return (
        are_constant
        and inherited.isdisjoint({*RETRY_OPTIONS, "retry", UNKNOWN})
        and not any(facts.is_mocked(task.name.value if task else "", name) for name in watched)
        and not ("autoretry_for" in own and (task is None or _may_retry_itself(file, task)))
        and _converts(file, at, own)
    )


def _may_retry_itself(file: PythonFile, task: cst.FunctionDef) -> bool:
    """Whether it calls ``retry``, or gives ``self`` to code that may."""
    own = bound_parameter(file, task)
    uses = (
        [use for each in file.resolver.assignments(own.name) for use in each.references]
        if own
        else []
    )
    is_passed = not all(isinstance(file.parent(each), cst.Attribute | cst.Param) for each in uses)
    is_wrapped = own is not None and len(task.decorators) > 1
    return is_passed or is_wrapped or ".retry(" in file.code(task)
