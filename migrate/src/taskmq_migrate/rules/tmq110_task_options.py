"""``@app.task(…)`` and ``@shared_task``: the decorator and its options."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.analysis.taskmakers import callee
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.edits.markers import is_ignored
from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.model import Example, NewImport, Page, Site, Stage
from taskmq_migrate.native.bodies import is_engine_decorator, makes_task
from taskmq_migrate.native.conversion import needs_convert_false
from taskmq_migrate.native.hookoptions import hook_option_edits
from taskmq_migrate.native.keptoptions import split_options
from taskmq_migrate.native.layout import Option, unchanged, with_options
from taskmq_migrate.native.makers import decorated_by, is_in_wrapper, is_template
from taskmq_migrate.native.optionrewrite import (
    PLAIN_DECORATOR,
    as_text,
    check_maker,
    is_lasting,
    native_maker,
    native_options,
    option_problems,
)
from taskmq_migrate.native.retrying import OPTIONS as RETRY_OPTIONS
from taskmq_migrate.native.taskhooks import HOOKS, HookEdits
from taskmq_migrate.native.taskoptions import (
    IGNORED_BY_CELERY,
    KEPT,
    NATIVE,
    RENAMED,
    SAME,
    decorator_options,
    unpacked,
)
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule


class TaskOptions(PythonRule):
    id = "TMQ110"
    title = "task decorators and their options become native"
    native_stage = Stage.TASK
    words = ("elery", "taskmq")
    page = Page(
        why="A native task has one Retry policy in place of eight options. While the app is a "
        "Celery app, @app.task becomes @app.engine.task, a base= class stays a Celery class, and "
        "options without an exact native form move into celery={...}. The last step converts or "
        "marks those. convert=False is added where an annotation would change a value that Celery "
        "leaves alone.",
        risk="None. The task's body and its callers keep all of Celery's members.",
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
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.nodes(cst.Attribute):
            if is_engine_decorator(file, node):
                yield _without_engine(file, node)
        for call in () if file.keeps_celery_app else file.nodes(cst.Call):
            yield from _last_options(file, call)
        for function in file.nodes(cst.FunctionDef):
            for each in function.decorators:
                maker = callee(each.decorator)
                if not (file.is_task_decorator(maker) or file.is_wrapper(maker)):
                    continue
                form = file.form(maker)
                is_elsewhere = form is not None and (
                    form.keeps_options or (form.is_expanded and form.expansion is not None)
                )  # TMQ123, TMQ124
                if not (is_elsewhere or is_template(file, function) or _has_kept(each.decorator)):
                    yield from _Decorator(file, each, function).sites()


def _has_kept(node: cst.CSTNode) -> bool:
    return isinstance(node, cst.Call) and KEPT in Arguments.of(node).keywords


def _last_options(file: PythonFile, call: cst.Call) -> Iterator[Site]:
    """Convert or mark what a native task still has from Celery: ``celery=`` and its base."""
    if not any(dotted(each.keyword) in (KEPT, "base") for each in call.args):
        return
    is_partial = file.is_(call.func, "functools.partial")
    maker = call.args[0].value if is_partial else call.func
    is_celerys = file.is_task_decorator(maker) or file.is_wrapper(maker)
    if not makes_task(file, maker) or is_engine_decorator(file, maker):
        return
    if is_celerys and not _has_kept(call):
        return
    taken = [each for each in call.args if dotted(each.keyword) in (KEPT, "base")]
    function = decorated_by(file, maker)
    function = None if function is None or is_template(file, function) else function
    try:
        if function is None and _has_kept(call) and not is_in_wrapper(file, call):
            raise Unclear("a call makes this task")
        given = decorator_options(file, call.with_changes(args=taken))
        problems = [f"{name}: {IGNORED_BY_CELERY}" for name in sorted(given.keys() & NATIVE)]
        problems += option_problems(file, given)
        lasting = [is_lasting(file, *each) for each in given.items() if each[0] != "base"]
        if problems or (lasting and all(lasting)) or not _has_kept(call):
            yield from (replace(file.mark_at(call, each), is_fatal=True) for each in problems)
            return
        options, imports = native_options(file, maker, given, function)
        hooks = _hooks(file, function, given)
    except Unclear as problem:
        why = str(problem) if function else f"these are Celery's options; {PLAIN_DECORATOR}"
        yield replace(file.mark_at(call, why), is_fatal=True)
        return
    others = [unchanged(file, each) for each in call.args if dotted(each.keyword) != KEPT]
    written = {name for each in others for name in each.sources}
    options = [each for each in options if not each.sources & written]
    last = next(
        (at for at, each in enumerate(others) if each.parts[0] in ("convert=", "**")), len(others)
    )
    shown = with_options(
        file, call, (file.whole(call.func),), [*others[:last], *options, *others[last:]]
    )
    yield file.convert_at(
        call,
        "native options",
        file.replace(file.span(call), *as_text(file, call, shown)),
        *(edit for made in hooks for edit in made.edits),
        imports=(*imports, *(each for made in hooks for each in made.imports)),
    )


def _hooks(
    file: PythonFile, function: cst.FunctionDef | None, given: dict[str, cst.BaseExpression]
) -> list[HookEdits]:
    """The edits to the functions that options name as hooks. Raises `Unclear`."""
    names = [name for name in HOOKS if name in given]
    if function is None and names:
        raise Unclear(f"{names[0]} is not set on a task")
    found = (function and hook_option_edits(file, function, name, given[name]) for name in names)
    return [each for each in found if each]


class _Decorator:
    """The decorator of one task: Celery's, or one of the project's that passes options on."""

    def __init__(
        self, file: PythonFile, decorator: cst.Decorator, function: cst.FunctionDef
    ) -> None:
        self.file = file
        self.function = function
        self.where = decorator.decorator
        self.maker = callee(self.where)
        self.form = file.form(self.maker)
        self.given: dict[str, cst.BaseExpression] = {}
        self.kept: list[cst.Arg] = []
        """The arguments that a project's decorator takes for itself."""

    def sites(self) -> Iterator[Site]:
        """The conversion, or a marker for each reason against it."""
        problems: list[str] = []
        for step in (self._read, self._check_maker):
            try:
                step()
            except Unclear as problem:
                problems.append(str(problem))
        line = self.file.position(self.file.span(self.where).start)[0]
        is_accepted = is_ignored(self.file, line, TaskOptions.id)
        is_checked = is_accepted or not self.file.keeps_celery_app
        if is_checked and not (self.file.is_wrapper(self.maker) and problems):
            problems += option_problems(self.file, self.given)
        try:
            site = None if problems else self._site()
        except Unclear as problem:
            site, problems = None, [str(problem)]
        yield from (self.file.mark_at(self.where, each) for each in problems)
        if problems and is_accepted:
            yield from self._as_shared_task()
        if site is not None:
            yield site

    def _as_shared_task(self) -> Iterator[Site]:
        """A task that stays with Celery cannot use the decorator of the converted app."""
        file, maker = self.file, self.maker
        if isinstance(maker, cst.Attribute) and file.is_app(maker.value):
            text, imports = file.import_as("celery.shared_task", maker)
            site = file.convert_at(maker, "a Celery task", file.swap(maker, text), imports=imports)
            yield replace(site, stage=Stage.APP)

    def _read(self) -> None:
        call, form = self.where, self.form
        if not isinstance(call, cst.Call):
            return
        if call.func is not self.maker:
            raise Unclear("call this decorator once")
        if self.file.keeps_celery_app and not self.file.is_wrapper(self.maker):
            decorator_options(
                self.file, call.with_changes(args=[each for each in call.args if each.star != "**"])
            )
            self.given = Arguments.of(call).keywords
        elif not self.file.is_wrapper(self.maker):
            self.given = decorator_options(self.file, call)
        elif form is not None:
            self.kept = [
                each
                for each in call.args
                if each.star != "**" and (not each.keyword or each.keyword.value in form.parameters)
            ]
            others = [(each.keyword, each.value) for each in call.args if each not in self.kept]
            self.given = unpacked(self.file, others)

    def _check_maker(self) -> None:
        file, form = self.file, self.form
        if not file.is_wrapper(self.maker):
            check_maker(file, self.maker)
            if (
                sum(makes_task(file, callee(each.decorator)) for each in self.function.decorators)
                > 1
            ):
                raise Unclear("it has two task decorators; remove one")
            is_celerys = not file.keeps_celery_app and file.is_(self.maker, "celery.shared_task")
            if is_celerys and (clashing := sorted(self.given.keys() & NATIVE)):
                raise Unclear(f"{clashing[0]}: {IGNORED_BY_CELERY}")
            return
        if form is None or not form.is_convertible or self._clashes(form):
            raise Unclear(f"@{file.code(self.maker)} cannot be converted; {PLAIN_DECORATOR}")

    def _clashes(self, form: DecoratorForm) -> bool:
        """Whether the options of this task and of its decorator cannot be converted separately."""
        given = self.given.keys()
        retries = given & RETRY_OPTIONS
        return bool(
            "bind" in form.options
            or ("base" in form.options and ("bind" in given or retries))
            or ("base" in given and form.options & RETRY_OPTIONS)
            or (retries and (form.options & RETRY_OPTIONS or not form.forwards))
            or (form.parameters & NATIVE and given - SAME)
            or given & form.options - SAME - RENAMED.keys()
        )

    def _options(self) -> tuple[list[Option], tuple[NewImport, ...], list[HookEdits]]:
        file, function, form = self.file, self.function, self.form
        if not file.keeps_celery_app:
            made = native_options(file, self.maker, self.given, function)
            return *made, _hooks(file, function, self.given)
        arguments = self.where.args if isinstance(self.where, cst.Call) else ()
        rest = [each for each in arguments if each not in self.kept]
        if form is not None and self.given.keys() & NATIVE:  # It is converted already.
            return [unchanged(file, each) for each in rest], (), []
        options, imports = split_options(file, self.maker, rest, function)
        is_kept = any(each.parts[0] == f"{KEPT}=" for each in options)
        if form is not None and is_kept and (KEPT in form.options or not form.forwards):
            raise Unclear(f"@{file.code(self.maker)} cannot be converted; {PLAIN_DECORATOR}")
        return options, imports, []

    def _site(self) -> Site | None:
        file, where, function, given = self.file, self.where, self.function, self.given
        options, imports, hooks = self._options()
        imports += tuple(each for made in hooks for each in made.imports)
        is_own = self.form is not None  # Its definition gets convert=False.
        has_flag = "convert" in given and not file.keeps_celery_app
        if not is_own and not has_flag and needs_convert_false(file, function):
            options.append(Option(("convert=False",)))
        around = file.ancestors(function)
        is_nested = any(isinstance(each, cst.FunctionDef | cst.ClassDef) for each in around)
        if is_nested and "name" not in given:  # A native name includes the enclosing definition.
            options.append(Option((f'name=f"{{__name__}}.{function.name.value}"',)))
        options = [*(unchanged(file, each) for each in self.kept), *options]
        arguments = where.args if isinstance(where, cst.Call) else ()
        is_same = [each.flat() for each in options] == [
            unchanged(file, each).flat() for each in arguments
        ]
        is_celerys = not is_own and (
            file.keeps_celery_app or file.is_(self.maker, "celery.shared_task")
        )
        if is_same and not (is_celerys or hooks):
            return None
        maker, more, released = (
            ((file.whole(self.maker),), (), ()) if is_own else native_maker(file, self.maker)
        )
        shown = with_options(file, where, maker, options)
        if is_own and not options and arguments:
            shown = (*shown, "()")
        return file.convert_at(
            where,
            "a native task",
            file.replace(file.span(self.maker), *maker)
            if is_same
            else file.replace(file.span(where), *as_text(file, where, shown)),
            *(edit for made in hooks for edit in made.edits),
            imports=imports + more,
            released=released,
        )


def _without_engine(file: PythonFile, name: cst.BaseExpression) -> Site:
    """``app.engine.task`` is ``app.task`` once the app is native."""
    engine = cst.ensure_type(cst.ensure_type(name, cst.Attribute).value, cst.Attribute)
    edit = file.replace(file.span(engine), file.whole(engine.value))
    return replace(file.convert_at(name, "a task of the native app", edit), stage=Stage.APP)


RULE = TaskOptions()
