"""Find reads of an app's settings, and their native equivalents."""

from __future__ import annotations

from dataclasses import dataclass

import libcst as cst

from taskmq_migrate.facts import APP_CLASSES
from taskmq_migrate.names import literal_text
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.settingnames import OLD_TO_NEW

from .settings import POOLS, RENAMED

__all__ = ["Reading", "is_made_here", "reading_of"]

NO_SETTING = "Config has no such setting; keep the value in a variable of your own"
NOT_LATER = "a Config cannot be changed; set this where the app is created"
EAGERLY = "a Config cannot be changed; in tests, use taskmq.testing.set_eager(app, True)"
COLLECTIONS = ("builtins.list", "builtins.set", "builtins.sorted", "builtins.tuple")
METHODS = frozenset(
    {"add_defaults", "changes", "clear", "copy", "defaults", "finalize", "find_option", "humanize"}
    | {"items", "keys", "pop", "popitem", "prefix", "setdefault", "table", "update", "values"}
    | {"value_set_for", "without_defaults", "deprecated_settings", "get_by_parts", "first"}
)
CHANGING = frozenset({"clear", "pop", "popitem", "setdefault", "update", "add_defaults"})


@dataclass(frozen=True)
class Reading:
    """One use of a setting: the node to replace, and the text to put before and after the app."""

    whole: cst.BaseExpression
    before: str
    after: str
    compared: cst.SimpleString | None = None
    """The name of a pool that it is compared with."""
    guessed: bool = False


def reading_of(file: PythonFile, conf: cst.Attribute) -> Reading | None:
    """The read of a setting on ``app.conf``, or None if there is none. Raises `Unclear`."""
    whole, name = _setting(file, conf)
    if whole is None:
        raise Unclear("conf: a native app has app.config; read one setting at a time by its name")
    name = OLD_TO_NEW.get(name, name)
    if name == "beat_schedule" and isinstance(file.parent(whole), cst.AssignTarget):
        return None  # TMQ160
    if _is_changed(file, whole):
        if is_made_here(file, conf.value):
            return None  # TMQ100 passes it to Config, or says why not
        raise Unclear(EAGERLY if name == "task_always_eager" else NOT_LATER)
    if name == "beat_schedule":
        return _schedules(file, whole)
    if name == "worker_pool":
        return Reading(whole, "", ".config.pool", _compared(file, whole))
    if name == "task_ignore_result":
        return Reading(whole, "(not ", ".config.store_results)")
    if name in RENAMED:
        return Reading(whole, "", f".config.{RENAMED[name]}", guessed=name == "result_expires")
    raise Unclear(f"{name}: {NO_SETTING}")


def is_made_here(file: PythonFile, app: cst.BaseExpression) -> bool:
    """Whether ``Celery(...)`` made the app in this scope. TMQ100 handles its settings then."""
    value, _ = file.bound_to(app)
    return (
        isinstance(value, cst.Call)
        and file.is_(value.func, *APP_CLASSES)
        and file.resolver.scope(value) is file.resolver.scope(app)
    )


def _setting(file: PythonFile, conf: cst.Attribute) -> tuple[cst.BaseExpression | None, str]:
    """The expression that refers to one setting, and the setting's name."""
    around = file.parent(conf)
    if isinstance(around, cst.Attribute) and around.value is conf:
        name = around.attr.value
        call = file.parent(around)
        if not isinstance(call, cst.Call) or call.func is not around:
            return around, name
        if name == "get" and call.args:
            return call, literal_text(call.args[0].value) or "get"
        if name in METHODS:
            return (call, name) if name in CHANGING else (None, "")
        return around, name
    if isinstance(around, cst.Subscript) and around.value is conf and len(around.slice) == 1:
        index = around.slice[0].slice
        text = literal_text(index.value) if isinstance(index, cst.Index) else None
        return (around, text) if text else (None, "")
    return None, ""


def _is_changed(file: PythonFile, whole: cst.BaseExpression) -> bool:
    """Whether a setting is assigned or deleted."""
    if isinstance(whole, cst.Call):
        method = whole.func
        return isinstance(method, cst.Attribute) and method.attr.value in CHANGING
    around: cst.CSTNode = whole
    parent = file.parent(around)
    while isinstance(parent, cst.Subscript) and parent.value is around:  # beat_schedule["x"] = …
        around, parent = parent, file.parent(parent)
    if isinstance(parent, cst.Attribute) and parent.attr.value in CHANGING:
        return isinstance(file.parent(parent), cst.Call)
    return isinstance(parent, cst.AssignTarget | cst.AugAssign | cst.AnnAssign | cst.Del) and not (
        isinstance(parent, cst.AugAssign | cst.AnnAssign) and parent.value is around
    )


def _compared(file: PythonFile, whole: cst.BaseExpression) -> cst.SimpleString:
    """Translate the name of a pool that the setting is compared with."""
    target = file.parent(whole)
    if isinstance(target, cst.Comparison) and len(target.comparisons) == 1:
        other = target.comparisons[0]
        if (
            isinstance(other.operator, cst.Equal | cst.NotEqual)
            and isinstance(other.comparator, cst.SimpleString)
            and literal_text(other.comparator) in POOLS
        ):
            return other.comparator
    raise Unclear("worker_pool: compare app.config.pool with processes, threads or solo")


def _schedules(file: PythonFile, whole: cst.BaseExpression) -> Reading:
    """Convert uses of the entries' names only; their contents differ in the native API."""
    around = file.parent(whole)
    names = ("[each.name for each in ", ".schedules]")
    call = file.parent(around) if isinstance(around, cst.Arg) else None
    collected = isinstance(call, cst.Call) and file.is_(call.func, *COLLECTIONS)
    looked_for = isinstance(around, cst.ComparisonTarget) and isinstance(
        around.operator, cst.In | cst.NotIn
    )
    if collected or looked_for:
        return Reading(whole, *names)
    raise Unclear("beat_schedule: use app.schedules, a list of schedules with a name each")
