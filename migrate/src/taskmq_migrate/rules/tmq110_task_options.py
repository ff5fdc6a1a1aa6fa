"""``@app.task(…)`` and ``@shared_task``: the decorator and its options."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.arguments import Arguments, Parts, is_literal, number, operand
from taskmq_migrate.model import Example, NewImport, Page, Site, Stage, Target
from taskmq_migrate.names import literal_text
from taskmq_migrate.native.bodies import is_engine_decorator, tasks_that_ask_for_retry, uses_of_self
from taskmq_migrate.native.conversion import needs_convert_false
from taskmq_migrate.native.hookoptions import hook_option_edits
from taskmq_migrate.native.layout import Option, with_options
from taskmq_migrate.native.priorities import priority_of
from taskmq_migrate.native.retrying import OPTIONS as RETRY_OPTIONS
from taskmq_migrate.native.retrying import ceiling_in_body, check_own_retries, policy_of
from taskmq_migrate.native.taskattributes import OF_NATIVE
from taskmq_migrate.native.taskclasses import is_known_base, members_of, policy_options
from taskmq_migrate.native.taskhooks import HOOKS
from taskmq_migrate.native.taskoptions import DROPPED, NATIVE, RENAMED, SAME, decorator_options
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]

WHY_NOT = {
    "base": "this class cannot be converted; a native task's base derives from taskmq.Task",
    "compression": 'write "zlib", "gzip", "bzip2" or "lzma"; a native task has no other method',
    "exchange": "native tasks have no exchanges; use queue=",
    "routing_key": "native tasks have no routing keys; use queue=",
    "taskmq": "a native task takes these options as keywords; its canvases must become workflows",
    "pydantic": "annotate the parameters; a native task converts arguments to their annotations",
}
WITH_APP = DROPPED - {"task_track_started", "trail"} | {"serializer"}
"""Options that keep a task a Celery task until the app is converted."""
COMPRESSIONS = ("zlib", "gzip", "bzip2", "lzma")
COMPRESSION_ALIASES = {"bzip": "bzip2", "xz": "lzma"}
TRAIL = "trail= is removed; until the last step, a stored result lists the jobs that it started"
TRUE_BY_DEFAULT = ("acks_late", "acks_on_failure_or_timeout", "reject_on_worker_lost", "typing")
"""Options whose value ``True`` is how every native task behaves."""


class TaskOptions(PythonRule):
    id = "TMQ110"
    title = "task decorators and their options become native"
    targets = frozenset({Target.NATIVE})
    native_stage = Stage.TASK
    words = ("elery", "taskmq")
    page = Page(
        why="A native task has one Retry policy in place of eight options. While the app is a "
        "Celery app, @app.task becomes @app.engine.task, and callers keep Celery's methods. "
        "A base= class stays a Celery class until the last step, and keeps wrapping the task. "
        "convert=False is added where an annotation would change a value that Celery leaves alone.",
        risk="A task is converted as a whole or not at all.",
        examples=(
            Example(
                "tasks.py",
                before="from celery import shared_task\n\n\n"
                "@shared_task(autoretry_for=(OSError,), retry_backoff=2, max_retries=5)\n"
                "def fetch(url): ...\n",
                after="from taskmq import Retry, task\n\n\n"
                '@task(retry=Retry(max_attempts=6, base=2, jitter="full", '
                "retry_on=(OSError,)))\n"
                "def fetch(url): ...\n",
            ),
            Example(
                "mail.py",
                before="from shop.app import app\n\n\n"
                '@app.task(bind=True, queue="mail", ignore_result=True, acks_late=True, '
                "soft_time_limit=30)\n"
                "def send(self, to): ...\n",
                after="from shop.app import app\n\n\n"
                '@app.task(bind=True, queue="mail", store_result=False, timeout=30)\n'
                "def send(self, to): ...\n",
                others={"shop/app.py": 'from celery import Celery\n\napp = Celery("shop")\n'},
            ),
            Example(
                "orders.py",
                before="from celery import shared_task\nfrom shop.base import Watched\n\n\n"
                '@shared_task(base=Watched, name="pay")\ndef pay(order): ...\n',
                after="from taskmq import task\nfrom shop.base import Watched\n\n\n"
                '@task(base=Watched, name="pay")\ndef pay(order): ...\n',
                others={"shop/base.py": "from celery import Task\n\n\nclass Watched(Task): ...\n"},
            ),
            Example(
                "old.py",
                before="from celery import shared_task\n\n\n"
                '@shared_task(routing_key="fast")\ndef ping(): ...\n',
                after="from celery import shared_task\n\n\n"
                "# TODO(taskmq-migrate TMQ110): routing_key: native tasks have no routing "
                "keys; use queue=\n"
                '@shared_task(routing_key="fast")\ndef ping(): ...\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        asking = tasks_that_ask_for_retry(file)
        for function in file.nodes(cst.FunctionDef):
            for each in function.decorators:
                call = each.decorator if isinstance(each.decorator, cst.Call) else None
                name = call.func if call is not None else each.decorator
                if is_engine_decorator(file, name):
                    yield _without_engine(file, name)
                elif file.is_task_decorator(name):
                    try:
                        site = self._decorator(file, each, function, function in asking)
                    except Unclear as problem:
                        site = file.mark_at(each.decorator, str(problem))
                    if site is not None:
                        yield site

    def _decorator(
        self, file: PythonFile, decorator: cst.Decorator, function: cst.FunctionDef, asks: bool
    ) -> Site | None:
        where = decorator.decorator
        name = where.func if isinstance(where, cst.Call) else where
        is_open = isinstance(where, cst.Call) and Arguments.of(where).open
        given = decorator_options(file, where) if isinstance(where, cst.Call) else {}
        shared = file.is_(name, "celery.shared_task")
        is_celerys = shared or file.keeps_celery_app
        _check_place(file, decorator, function, name)
        if is_celerys and (clashing := sorted(given.keys() & NATIVE)):
            raise Unclear(f"{clashing[0]}: Celery ignores this option, and a native task would not")
        options, imports = self._options(file, name, given, function, asks)
        hooks = [
            made
            for hook in HOOKS
            if hook in given and (made := hook_option_edits(file, function, hook, given[hook]))
        ]
        imports += tuple(each for made in hooks for each in made.imports)
        needs_flag = "convert" not in given and needs_convert_false(file, function)
        if needs_flag:
            options.append(Option(("convert=False",)))
        if (
            not is_celerys
            and not imports
            and not is_open
            and not hooks
            and not needs_flag
            and _is_done(file, given)
        ):
            return None
        maker: Parts = (file.whole(name),)
        if shared:
            text, more = file.import_as("taskmq.task", name)
            maker, imports = (text,), imports + more
        elif file.keeps_celery_app and isinstance(name, cst.Attribute):
            maker = (file.whole(name.value), ".engine.task")
        shown = with_options(file, where, maker, options)
        late = sorted(given.keys() & WITH_APP)
        if "base" in given and not _can_keep_base(file, function, given, asks):
            late.append("base")
        site = file.convert_at(
            where,
            f"its option {late[0]} needs the Celery app" if late else "a native task",
            file.replace(file.span(where), *_as_text(file, where, shown)),
            *(edit for made in hooks for edit in made.edits),
            imports=imports,
            released=(name,) if shared else (),
        )
        if "trail" in given and not is_literal(given["trail"], "True"):
            site = replace(site, notice=TRAIL)
        return replace(site, stage=Stage.APP) if late else site

    def _options(
        self,
        file: PythonFile,
        at: cst.CSTNode,
        given: dict[str, cst.BaseExpression],
        function: cst.FunctionDef,
        asks_for_retry: bool,
    ) -> tuple[list[Option], tuple[NewImport, ...]]:
        imports: tuple[NewImport, ...] = ()
        found: list[Option] = []
        for name, value in given.items():
            if name in (*RENAMED, "expires") and (
                number(value) == 0 or isinstance(value, cst.Call)
            ):
                raise Unclear(f"{name}: a native task needs a positive number of seconds")
            groups = self._option(file, name, value, given)
            found += [Option(each, frozenset({name})) for each in groups]
        policy = None
        if (ceiling := ceiling_in_body(file, function)) is not None:
            given = {**given, "max_retries": ceiling}
        own = given.keys() & RETRY_OPTIONS
        inherited = policy_options(file, given["base"]) if "base" in given else frozenset()
        if own and not inherited <= own:
            # A decorator's options add to those of a base; a policy takes their place.
            raise Unclear("the base has retry options too; write one retry=Retry(...)")
        if "retry" not in given and (own or not inherited):
            check_own_retries(file, function, given)
            policy = policy_of(file, given, asks_for_retry)
        if policy is not None:
            text, imports = file.import_as("taskmq.Retry", at)
            found.append(Option((f"retry={text}",), RETRY_OPTIONS, policy.parts))
        return found, imports

    def _option(
        self,
        file: PythonFile,
        name: str,
        value: cst.BaseExpression,
        given: dict[str, cst.BaseExpression],
    ) -> list[Parts]:
        if name in (*SAME, *NATIVE, *HOOKS) or (name == "base" and is_known_base(file, value)):
            return [(f"{name}=", file.whole(value))]
        if name in RENAMED:
            return [(f"{RENAMED[name]}=", file.whole(value))]
        if name == "rate_limit" and "rate_scope" in given:
            return [("rate_limit=", file.whole(value))]
        if name in DROPPED or name in RETRY_OPTIONS:
            return []
        return self._special(file, name, value)

    def _special(self, file: PythonFile, name: str, value: cst.BaseExpression) -> list[Parts]:
        if name in TRUE_BY_DEFAULT and is_literal(value, "True"):
            return []
        if name == "acks_late" and is_literal(value, "False"):
            return [('ack="on_receipt"',)]
        if name == "ignore_result" and is_literal(value, "True", "False"):
            return [(f"store_result={is_literal(value, 'False')}",)]
        if name == "ignore_result":
            return [("store_result=not ", *operand(file, value))]
        if name == "rate_limit" and "/" in (literal_text(value) or ""):
            return [("rate_limit=", file.whole(value)), ('rate_scope="worker"',)]
        if name == "priority":
            return [("priority=", *priority_of(file, value))]
        if name == "compression" and (alias := COMPRESSION_ALIASES.get(literal_text(value) or "")):
            return [(f'compression="{alias}"',)]
        if name == "compression" and _is_native_compression(value):
            return [("compression=", file.whole(value))]
        if name == "serializer" and literal_text(value) == "json":
            return []
        why = WHY_NOT.get(name, "a native task has no such option, or not with this value")
        raise Unclear(f"{name}: {why}")


def _can_keep_base(
    file: PythonFile, function: cst.FunctionDef, given: dict[str, cst.BaseExpression], asks: bool
) -> bool:
    """Whether the task can be native while its base is still a Celery class."""
    if policy_options(file, given["base"]) and (asks or given.keys() & RETRY_OPTIONS):
        return False
    used = {node.attr.value for owner, node in uses_of_self(file) if owner is function}
    # The native task answers these itself, and does not ask the base.
    hidden = {
        each for each in used - {"name", "retry"} if each.startswith("_") or each in OF_NATIVE
    }
    return hidden.isdisjoint(members_of(file, function))


def _is_native_compression(value: cst.BaseExpression) -> bool:
    return literal_text(value) in COMPRESSIONS or is_literal(value, "None")


def _as_text(file: PythonFile, where: cst.CSTNode, parts: Parts) -> Parts:
    """An edit can keep only spans inside itself, so those from elsewhere are copied."""
    own = file.span(where)
    return tuple(
        each if isinstance(each, str) or own.start <= each.start < own.end else file.source(each)
        for each in parts
    )


def _without_engine(file: PythonFile, name: cst.BaseExpression) -> Site:
    """``app.engine.task`` is ``app.task`` once the app is native."""
    engine = cst.ensure_type(cst.ensure_type(name, cst.Attribute).value, cst.Attribute)
    edit = file.replace(file.span(engine), file.whole(engine.value))
    return replace(file.convert_at(name, "a task of the native app", edit), stage=Stage.APP)


def _check_place(
    file: PythonFile, decorator: cst.Decorator, function: cst.FunctionDef, name: cst.BaseExpression
) -> None:
    """Raises `Unclear` for a task whose name or uses cannot be followed."""
    if decorator is not function.decorators[0]:
        raise Unclear("another decorator wraps this task, so its uses cannot be followed")
    if any(isinstance(each, cst.FunctionDef | cst.ClassDef) for each in file.ancestors(function)):
        raise Unclear("move this task to the top level of its module, so its uses can be followed")
    if not file.is_(name, "celery.shared_task") and not (
        isinstance(name, cst.Attribute) and file.is_app(name.value)
    ):
        raise Unclear("write this decorator as @shared_task or @app.task")


def _is_done(file: PythonFile, given: dict[str, cst.BaseExpression]) -> bool:
    """Whether a native task takes these options as they are."""
    if "priority" in given and len(priority_of(file, given["priority"])) > 1:
        return False
    if "rate_limit" in given and "rate_scope" not in given:
        return False
    if "base" in given and not is_known_base(file, given["base"]):
        return False
    if "compression" in given and not _is_native_compression(given["compression"]):
        return False
    return given.keys() <= SAME | NATIVE | {*HOOKS, "base", "compression", "priority", "rate_limit"}


RULE = TaskOptions()
