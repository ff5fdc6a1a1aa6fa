"""Translate a call of ``app.task`` or ``shared_task``: the callable and each option."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

import libcst as cst

from taskmq_migrate.edits.arguments import Parts, is_literal, number, operand
from taskmq_migrate.model import NewImport
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .layout import Option
from .limits import rate_of, time_limit_of
from .options import ONLY_JSON
from .priorities import LIMIT
from .retrying import OPTIONS as RETRY_OPTIONS
from .retrying import check_own_retries, policy_of, redelivers_on_crash
from .singleton import SINGLETON_OPTIONS, is_singleton
from .taskclasses import is_known_base, policy_options
from .taskhooks import HOOKS
from .taskoptions import DROPPED, KEPT, NATIVE, RENAMED, SAME

__all__ = [
    "PLAIN_DECORATOR",
    "as_text",
    "check_maker",
    "is_lasting",
    "native_maker",
    "native_options",
    "option_problems",
]

PLAIN_DECORATOR = "use @app.task or @shared_task on each top-level function"
WHY_NOT = {
    "base": "this class cannot be converted; a native task's base derives from taskmq.Task",
    "compression": 'write "zlib", "gzip", "bzip2" or "lzma"; a native task has no other method',
    "exchange": "native tasks have no exchanges; use queue=",
    "routing_key": "native tasks have no routing keys; use queue=",
    "run_every": "Celery 5 ignores this unless your code reads it; remove it, and put the task in "
    "beat_schedule if it should run periodically",
    "taskmq": "a native task takes these options as keywords; its canvases must become workflows",
    "serializer": ONLY_JSON,
    "pydantic": "remove it, and call model_validate() and model_dump() in the task",
}
NO_OPTION = (
    "a native task has no such option, or not with this value; "
    "remove it, or write a computed value as a literal"
)
COMPRESSIONS = ("zlib", "gzip", "bzip2", "lzma")
COMPRESSION_ALIASES = {"bzip": "bzip2", "xz": "lzma"}
TRUE_BY_DEFAULT = ("acks_late", "acks_on_failure_or_timeout", "reject_on_worker_lost", "typing")
"""Options whose value ``True`` has no option of its own in a native task."""


def check_maker(file: PythonFile, maker: cst.BaseExpression) -> None:
    """Raises `Unclear` unless this is Celery's own ``shared_task`` or ``task`` method."""
    if file.is_(maker, "celery.shared_task"):
        return
    if (
        not isinstance(maker, cst.Attribute)
        or not file.is_app(maker.value)
        or maker.attr.value != "task"
    ):
        raise Unclear(f"this is not Celery's own decorator; {PLAIN_DECORATOR}")


def native_maker(
    file: PythonFile, maker: cst.BaseExpression
) -> tuple[Parts, tuple[NewImport, ...], tuple[cst.CSTNode, ...]]:
    """The native decorator, its imports, and the references that it takes away."""
    may_lack_app = file.resolver.raw(maker) == {"celery.current_app.task"}
    if may_lack_app or file.is_(maker, "celery.shared_task"):
        text, imports = file.import_as("taskmq.task", maker)
        return (text,), imports, (maker,)
    if file.keeps_celery_app and isinstance(maker, cst.Attribute):
        return (file.whole(maker.value), ".engine.task"), (), ()
    return (file.whole(maker),), (), ()


def option_problems(file: PythonFile, given: dict[str, cst.BaseExpression]) -> Iterator[str]:
    """Why each option that cannot be converted is refused."""
    for name, value in given.items():
        try:
            _option(file, name, value, given)
        except Unclear as problem:
            yield str(problem)


def native_options(
    file: PythonFile,
    at: cst.CSTNode,
    given: dict[str, cst.BaseExpression],
    function: cst.FunctionDef | None,
) -> tuple[list[Option], tuple[NewImport, ...]]:
    """The native options for Celery's. ``function`` is the task, if they are those of one task.
    Raises `Unclear`."""
    imports: tuple[NewImport, ...] = ()
    found: list[Option] = []
    for name, value in given.items():
        groups = _option(file, name, value, given)
        found += [Option(each, frozenset({name})) for each in groups]
    lasting = {name: value for name, value in given.items() if is_lasting(file, name, value)}
    if lasting:
        items = [(f'"{name}": ', file.whole(value)) for name, value in lasting.items()]
        found.append(Option((f"{KEPT}=",), frozenset(lasting), items, "{}"))
    if (number(given.get("soft_time_limit")) or 0) > (number(given.get("time_limit")) or inf):
        raise Unclear("soft_time_limit: it must not exceed time_limit")
    if redelivers_on_crash(file, given):
        found.append(Option(("redeliver_on_crash=True",)))
    policy = None
    own = given.keys() & RETRY_OPTIONS
    inherited = policy_options(file, given["base"]) if "base" in given else frozenset()
    if own and not inherited <= own:
        # A decorator's options add to those of a base; a policy takes their place.
        raise Unclear("the base has retry options too; repeat them all in celery={...}")
    if "retry" not in given and own:
        if function is not None:
            check_own_retries(file, function, given)
        policy = policy_of(file, given, False)
    if policy is not None:
        maker, arguments = policy.shortest(file)
        text, imports = file.import_as(maker, at)
        found.append(Option((f"retry={text}", "" if arguments else "()"), RETRY_OPTIONS, arguments))
    return found, imports


def is_lasting(file: PythonFile, name: str, value: cst.BaseExpression) -> bool:
    """Whether an option stays in ``celery=`` after the last step. A priority does, unless it means
    the same as a native one: on Redis, Celery counts in the opposite direction."""
    if name != "priority":
        return name == "track_started"
    is_same = file.facts.broker == "amqp" and 0 < (number(value) or 0) <= LIMIT
    return not is_same and not isinstance(value, cst.UnaryOperation)


def _option(
    file: PythonFile,
    name: str,
    value: cst.BaseExpression,
    given: dict[str, cst.BaseExpression],
) -> list[Parts]:
    if name in (*RENAMED, "expires") and (number(value) == 0 or isinstance(value, cst.Call)):
        raise Unclear(f"{name}: a native task needs a positive number of seconds")
    if is_lasting(file, name, value):
        return []
    is_base = name == "base" and (file.keeps_celery_app or is_known_base(file, value))
    if is_base or name in (*SAME, *NATIVE, *HOOKS, "priority"):
        return [(f"{name}=", file.whole(value))]
    if name in SINGLETON_OPTIONS and is_singleton(file, given.get("base")):
        return [(f"{name}=", file.whole(value))]
    if name in RENAMED:
        return [(f"{RENAMED[name]}=", *time_limit_of(file, value))]
    if name == "rate_limit" and "rate_scope" in given:
        return [("rate_limit=", file.whole(value))]
    if name in DROPPED or name in RETRY_OPTIONS:
        return []
    return _special(file, name, value)


def _special(file: PythonFile, name: str, value: cst.BaseExpression) -> list[Parts]:
    if name in TRUE_BY_DEFAULT and is_literal(value, "True"):
        return []
    if name == "acks_late" and is_literal(value, "False"):
        return [('ack="on_receipt"',)]
    if name == "ignore_result" and is_literal(value, "True", "False"):
        return [(f"store_result={is_literal(value, 'False')}",)]
    if name == "ignore_result":
        return [("store_result=not ", *operand(file, value))]
    if name == "rate_limit":
        rate = rate_of(file, value)
        return [] if rate is None else [("rate_limit=", *rate), ('rate_scope="worker"',)]
    if name == "compression" and (alias := COMPRESSION_ALIASES.get(literal_text(value) or "")):
        return [(f'compression="{alias}"',)]
    if name == "compression" and _is_native_compression(value):
        return [("compression=", file.whole(value))]
    if name == "serializer" and literal_text(value) == "json":
        return []
    why = WHY_NOT.get(name, NO_OPTION)
    raise Unclear(f"{name}: {why}")


def _is_native_compression(value: cst.BaseExpression) -> bool:
    return literal_text(value) in COMPRESSIONS or is_literal(value, "None")


def as_text(file: PythonFile, where: cst.CSTNode, parts: Parts) -> Parts:
    """An edit can keep only spans inside itself, so those from elsewhere are copied."""
    own = file.span(where)
    return tuple(
        each if isinstance(each, str) or own.start <= each.start < own.end else file.source(each)
        for each in parts
    )
