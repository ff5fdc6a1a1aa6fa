"""A project's own task decorators, and other ways of making a task without ``@app.task``."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

import libcst as cst

from taskmq_migrate.analysis.taskmakers import has_function_argument, outermost_call
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.model import Example, Page, Site, Stage
from taskmq_migrate.native.decorators import Rewrite, keeping_options, makers_of, rewrite_definition
from taskmq_migrate.native.makers import (
    decorated_by,
    is_in_wrapper,
    is_template,
    is_unknown_app,
    maker_references,
    name_of_call,
    owner_of,
)
from taskmq_migrate.native.optionrewrite import PLAIN_DECORATOR
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

AS_DECORATOR = "this makes Celery tasks; write it as the decorator of a top-level function"
UNTRACED = "import the app here or name it with --app, and move the task to the top level"
UNKNOWN = "if this is a Celery app, its task is not converted; --app names the app"
CELERY_OPTIONS = frozenset(
    {"acks_late", "autoretry_for", "bind", "default_retry_delay", "ignore_result", "max_retries"}
    | {"retry_backoff", "soft_time_limit", "time_limit", "track_started"}
)
"""A native app refuses these options."""
APP = {"shop/app.py": 'from celery import Celery\n\napp = Celery("shop")\n'}


class OwnDecorators(PythonRule):
    id = "TMQ124"
    title = "a project's own task decorators are converted or marked"
    native_stage = Stage.TASK
    words = ("elery", "taskmq", ".task(", ".task\n", ".task\r")
    page = Page(
        why="A preset, a partial or a function that calls app.task or shared_task is converted "
        "once, together with all of its tasks. If their options cannot be converted, it passes "
        "them on as celery=. That, and every other use of these decorators, holds the last step "
        "back, because a native app refuses Celery's options. The method task "
        "of an unknown object is only reported, unless it gets such an option.",
        risk="Other repositories that use a converted decorator must pass native options.",
        examples=(
            Example(
                "shop/jobs.py",
                before="from shop.app import app\n\n\ndef job(**options):\n"
                "    return app.task(soft_time_limit=60, **options)\n",
                after="from shop.app import app\n\n\ndef job(**options):\n"
                "    return app.task(timeout=60, convert=False, **options)\n",
                others=APP,
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        definitions: dict[str, cst.BaseExpression] = {}
        for node in maker_references(file):
            function, owner = decorated_by(file, node), owner_of(file, node)
            if function is not None and not is_template(file, function):
                continue  # TMQ110
            if file.facts.is_native_wrapper(owner, file.path) or _is_alias(file, node):
                continue
            if not is_in_wrapper(file, node):
                yield _in_call(file, node)
            elif not file.is_(node, owner):
                holder = owner.rpartition(".")[0]  # a decorator that is written as a class
                definitions.setdefault(holder if holder in file.facts.forms else owner, node)
        for owner, maker in definitions.items():
            yield _definition(file, owner, maker, file.facts.forms.get(owner))
        for method in file.nodes(cst.Attribute):
            if method.attr.value == "task":
                yield from _unknown_maker(file, method)


def _unknown_maker(file: PythonFile, maker: cst.Attribute) -> Iterator[Site]:
    if file.is_task_decorator(maker) or file.is_wrapper(maker):
        return
    call, name = file.parent(maker), file.code(maker)
    options = Arguments.of(call).keywords if isinstance(call, cst.Call) else {}
    refused = options.keys() & CELERY_OPTIONS
    may_make_task = decorated_by(file, maker) or (
        isinstance(call, cst.Call) and "elery" in file.text
    )
    if refused and is_unknown_app(file, maker.value):
        yield file.mark_at(maker, f"{name} gets Celery's option {min(refused)}: {UNTRACED}")
    elif may_make_task and is_unknown_app(file, maker.value):
        yield file.report_at(maker, f"{name}: {UNKNOWN}")


def _is_alias(file: PythonFile, node: cst.BaseExpression) -> bool:
    """Whether this is the value of a global name, whose uses are then seen as its own."""
    parent = file.parent(node)
    if not isinstance(parent, cst.Assign | cst.AnnAssign) or parent.value is not node:
        return False
    target = parent.targets[0].target if isinstance(parent, cst.Assign) else parent.target
    return isinstance(target, cst.Name) and file.names(target) == file.names(node)


def _definition(
    file: PythonFile, owner: str, maker: cst.BaseExpression, form: DecoratorForm | None
) -> Site:
    name = owner.removeprefix(f"{file.resolver.module}.")
    try:
        if form is None:
            raise Unclear("its tasks cannot be followed")
        if form.keeps_options and file.keeps_celery_app:
            made = keeping_options(file, makers_of(file, name))
        else:
            made = rewrite_definition(file, name)
    except Unclear as problem:
        is_replaced = form is not None and form.is_expanded
        advice = (
            "remove it once its tasks are native"
            if is_replaced
            else f"{problem}; {PLAIN_DECORATOR}"
        )
        return file.mark_at(maker, f"the decorator {name} makes Celery tasks: {advice}")
    return _site(file, maker, made, owner)


def _in_call(file: PythonFile, maker: cst.BaseExpression) -> Site:
    """``app.task(function)`` makes a native task while the app is a Celery app."""
    if file.keeps_celery_app and has_function_argument(outermost_call(file, maker)):
        with suppress(Unclear):
            return _site(file, maker, keeping_options(file, [maker]), name_of_call(file, maker))
    return file.mark_at(maker, f"{file.code(maker)}: {AS_DECORATOR}")


def _site(file: PythonFile, maker: cst.BaseExpression, made: Rewrite, task: str) -> Site:
    site = file.convert_at(
        maker,
        "it makes native tasks",
        *made.edits,
        imports=tuple(made.imports),
        released=tuple(made.released),
    )
    return replace(site, task=task)


RULE = OwnDecorators()
