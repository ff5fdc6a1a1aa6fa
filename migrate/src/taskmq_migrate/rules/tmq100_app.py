"""``Celery(...)`` becomes ``ConvertedApp(...)``."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.analysis.brokers import WITH_STORE
from taskmq_migrate.analysis.defaultapp import own_default_app
from taskmq_migrate.analysis.releasesetting import assigned_to
from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.answers import ASKS_STORE, BROKER, or_accept
from taskmq_migrate.edits.arguments import Arguments, is_literal
from taskmq_migrate.index.facts import APP_CLASSES, Facts
from taskmq_migrate.model import Edit, Example, Page, Safety, Site, Span
from taskmq_migrate.native.appattributes import OF_APPS
from taskmq_migrate.native.replacements import import_from_compat
from taskmq_migrate.native.settingvalues import all_values, literal
from taskmq_migrate.native.store import RABBITMQ, store_keyword
from taskmq_migrate.native.taskclasses import check_default_base, defined_in
from taskmq_migrate.native.taskhooks import is_super
from taskmq_migrate.native.wrapping import indent_of
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule
from taskmq_migrate.text.kinds import is_test_file

CONVERTED_APP = "taskmq.compat.ConvertedApp"
CONVERTED_DJANGO_APP = "taskmq.integrations.django.ConvertedDjangoApp"
UNSUPPORTED = ("loader", "amqp", "events", "log", "control", "tasks", "fixups", "changes")
DROPPED = ("autofinalize", "set_as_current", "strict_typing")
STORES = frozenset(
    {"memory", "postgres", "postgresql", "sqlite", "sqla+postgresql", "sqla+sqlite"}
    | {"redis", "rediss", "redis+socket", "sentinel", "rediscluster", WITH_STORE}
)
ADD_STORE = (
    "RabbitMQ only delivers jobs; name a Redis or PostgreSQL store for them "
    f"{ASKS_STORE}. `taskmq-migrate plan` lists those that the project has"
)
UNKNOWN_BROKER = (
    f"no file shows the broker. If it is Redis, say so {ASKS_STORE} {BROKER}; for RabbitMQ, name "
    "its job store"
)


class MakeApp(PythonRule):
    id = "TMQ100"
    title = "Celery(...) becomes ConvertedApp(...)"
    words = ("Celery", "current_app", "taskmq")
    page = Page(
        why="A ConvertedApp is a native app that translates Celery's settings at run time and has "
        "Celery's defaults. So the statements that configure the app stay where they are, also in "
        "a factory, and settings from outside the repository still apply. A Django project gets a "
        "ConvertedDjangoApp, which follows override_settings. A subclass that overrides nothing "
        "but __init__ gets the new base, and a configured current_app becomes an app of its own. "
        "The app understands apply_async and Celery's other call forms. "
        "Outside Django, task comes from taskmq.compat, so that they work before the app exists.",
        risk="The broker must be Redis, another job store, or RabbitMQ with a store. If no file "
        "shows which broker it is, pass --store or --unsafe. TMQ102 marks the settings that "
        "cannot be honoured; one from outside the repository stops the worker at its start.",
        examples=(
            Example(
                "app.py",
                before="from celery import Celery\n\n"
                'app = Celery("shop", broker="redis://db/0")\n'
                "app.conf.update(result_expires=3600)\n",
                after="from taskmq.compat import ConvertedApp\n\n"
                'app = ConvertedApp("shop", broker="redis://db/0")\n'
                "app.conf.update(result_expires=3600)\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        has_app = any(each.has_app_class for each in file.facts.modules.values())
        if has_app and _app_class(file.facts) == CONVERTED_APP:  # Django imports its app first.
            yield from import_from_compat(file, "taskmq.task", dotted=False)
        references = [each for each in file.references() if file.is_(each, *APP_CLASSES)]
        makers = {each: use for each in references if (use := _call_or_subclass(file, each))}
        sites = [site for each in makers.items() for site in _sites(file, *each)]
        sites += _default_app(file)
        for call in file.nodes(cst.Call):
            if _calls_subclass(file, call):
                sites += _of_subclass(file, call)
        yield from sites
        for node in references:
            if node not in makers and all(each.edits for each in sites):
                may_be_shared = file.facts.answers.services and not makers
                name = CONVERTED_APP if may_be_shared else _app_class(file.facts)
                text, imports = file.import_as(name, node)
                safety = max((each.safety for each in sites if each.safety), default=None)
                yield file.convert_at(
                    node,
                    "the app's type",
                    file.swap(node, text),
                    imports=imports,
                    released=(node,),
                    safety=safety,
                )


def _app_class(facts: Facts) -> str:
    is_django = any(each.how == "django" for each in facts.configuration) or any(
        each.django_settings for each in facts.modules.values()
    )
    return CONVERTED_DJANGO_APP if is_django else CONVERTED_APP


def _call_or_subclass(file: PythonFile, node: cst.CSTNode) -> cst.Call | cst.ClassDef | None:
    """What makes apps from a reference to ``Celery``. Any other reference is only renamed."""
    use = file.parent(node)
    if isinstance(use, cst.Subscript):
        return _call_or_subclass(file, use)
    around = use and file.parent(use)
    if isinstance(use, cst.Arg) and isinstance(around, cst.ClassDef):
        return around
    return use if isinstance(use, cst.Call) else None


def _sites(file: PythonFile, node: cst.BaseExpression, use: cst.Call | cst.ClassDef) -> list[Site]:
    holder = file.parent(node)
    text, imports = file.import_as(_app_class(file.facts), node)
    edit = file.swap(holder if isinstance(holder, cst.Subscript) else node, text)
    site = file.convert_at(node, "a native app", edit, imports=imports, released=(node,))
    if isinstance(use, cst.ClassDef):
        return _checked(file, site, list(_subclass_problems(file, use)))
    try:
        store, more = store_keyword(file, use)
    except Unclear as problem:
        return [site.marked(str(problem))]
    site = replace(site, edits=(edit, *_new_arguments(file, use, store)), imports=imports + more)
    return _checked(file, site, list(_argument_problems(file, use)))


def _new_arguments(file: PythonFile, call: cst.Call, added: str) -> Iterator[Edit]:
    """Drop arguments and add one, if any, in the layout of the call and with its comments."""
    kept = [each for each in call.args if key_of(each.keyword) not in DROPPED]
    first = file.span(call.args[0]).start if call.args else file.span(call).end - 1
    count = call.args.index(kept[-1]) + 1 if kept else 0
    for each, following in zip(call.args, call.args[1:count], strict=False):
        if each not in kept:
            yield file.replace(Span(file.span(each).start, file.span(following).start))
    start = file.span(kept[-1]).start if kept else first
    end = file.whole(kept[-1].value).end if kept else first
    before = file.text[file.line_start(start) : start]
    gap = ", " if before.strip() else f",{file.newline}{before}"
    rest = file.text[end:].partition("\n")[0].rstrip("\r")
    if not kept:
        yield file.replace(Span(first, file.span(call).end - 1), added)
    elif call.args[count:]:
        yield file.replace(Span(end, file.whole(call.args[-1].value).end), added and gap + added)
    elif added and rest.startswith(",") and "#" in rest and not before.strip():
        yield file.insert(end + len(rest), f"{gap[1:]}{added},")
    elif added:
        yield file.insert(end, gap + added)


def _checked(file: PythonFile, site: Site, problems: list[str]) -> list[Site]:
    """The conversion, or a marker for each problem with the app or its broker."""
    is_test = is_test_file(file.path)
    if problems := [*problems, *(() if is_test else _broker_problems(file.facts))]:
        return [site.marked(each) for each in problems]
    if is_test or file.facts.answers.store or _is_broker_known(file):
        return [site]
    return [replace(site, message=UNKNOWN_BROKER, safety=Safety.UNSAFE)]


def _default_app(file: PythonFile) -> list[Site]:
    """Create the app outside its factory, so that each call still configures the same one."""
    references = own_default_app(file)
    if not references:
        return []
    first = min(references, key=file.span)
    *_, statement, _ = file.ancestors(first)
    text, imports = file.import_as(_app_class(file.facts), statement)
    try:
        store, more = store_keyword(file, first)
    except Unclear as problem:
        return [file.mark_at(first, str(problem))]
    call = f"{text}({store})"
    edits = [file.swap(first, call)]
    if file.enclosing(first, cst.FunctionDef) is not None:
        name = "default_app"
        while name in file.text:
            name = f"_{name}"
        start = file.statement_start(file.span(statement).start)
        # Unlike an insertion, this stays below an import that is added at the same place.
        kept = Span(start, start + 1)
        edits = [file.replace(kept, f"{name} = {call}{file.newline * 3}", kept)]
        edits += [file.swap(each, name) for each in references]
    site = file.convert_at(first, "a native app", *edits, released=(*references,))
    return _checked(file, replace(site, imports=imports + more), [])


def _subclass_problems(file: PythonFile, node: cst.ClassDef) -> Iterator[str]:
    if len(node.bases) > 1:
        yield "derive the app's class from Celery alone"
    facts, members = file.facts, defined_in(file, node) - {"Task", "main"}
    for module in facts.modules.values():
        for name in (f"{module.module}.{each}" for each in module.classes):
            members |= (
                facts.members(name, module.path) if facts.makes_app(name, module.path) else set()
            )
    inherited = [each for each in file.nodes(cst.Attribute) if is_super(each.value)]
    members |= {key_of(each) for each in inherited if file.enclosing(each, cst.ClassDef) is node}
    for name in sorted(members & OF_APPS - {"gen_task_name"}):
        yield f"{name}: a native app would not use this member as Celery does; remove or rename it"


def _calls_subclass(file: PythonFile, call: cst.Call) -> bool:
    """Whether this passes arguments to the constructor of a subclass, or from there to Celery's."""
    if isinstance(call.func, cst.Attribute) and is_super(call.func.value):
        around = file.enclosing(call, cst.ClassDef)
        is_app = around is not None and any(file.makes_app(each.value) for each in around.bases)
        return is_app and call.func.attr.value == "__init__"
    names = file.names(call.func) - APP_CLASSES
    return any(file.facts.derives_from(each, APP_CLASSES, file.path) for each in names)


def _of_subclass(file: PythonFile, call: cst.Call) -> list[Site]:
    """A new app of a subclass gets its store from a statement, whatever its constructor takes."""
    sites = [file.mark_at(call, each) for each in _argument_problems(file, call)]
    line, name = file.statement(call), assigned_to(file, call)
    try:
        store, imports = ("", ()) if key_of(call.func) == "__init__" else store_keyword(file, call)
    except Unclear as problem:
        return [*sites, file.mark_at(call, str(problem))]
    if not store or f"{name}.conf.{store.partition('=')[0]}" in file.text:
        return sites
    if not name or not isinstance(line, cst.SimpleStatementLine):
        return [
            *sites,
            file.mark_at(
                call, "the store is set on the next line, so assign this app to a variable"
            ),
        ]
    text = f"{indent_of(file, file.span(call).start)}{name}.conf.{store.replace('=', ' = ', 1)}"
    edit = file.insert(file.lines_of(line).end, text + file.newline)
    return [*sites, file.convert_at(call, "the job store is added", edit, imports=imports)]


def _argument_problems(file: PythonFile, call: cst.Call) -> Iterator[str]:
    given = Arguments.of(call)
    is_open = any(each.star == "*" for each in call.args) and key_of(call.func) != "__init__"
    if len(given.positional) > 1 or is_open:
        yield "pass all arguments but the name by keyword"
    for name in UNSUPPORTED:
        if name in given.keywords:
            yield f"{name}: a native app has no such argument; remove it"
    is_accepted = "current-app" in file.facts.answers.accept
    if is_literal(given.keywords.get("set_as_current"), "False") and not is_accepted:
        advice = "a converted app always takes the shared tasks; remove this"
        yield f"set_as_current=False: {advice}{or_accept('current-app')}"
    if "task_cls" in given.keywords:
        try:
            check_default_base(file, given.keywords["task_cls"])
        except Unclear as problem:
            yield str(problem)


def _schemes(facts: Facts) -> frozenset[str]:
    schemes = facts.broker_schemes
    return schemes - RABBITMQ if WITH_STORE in schemes else schemes


def _broker_problems(facts: Facts) -> Iterator[str]:
    others = _schemes(facts) - STORES
    if others & RABBITMQ and facts.answers.store in ("", BROKER):
        yield f"broker_url: {ADD_STORE}"
    for scheme in sorted(others - RABBITMQ):
        yield f"broker_url: {scheme}:// is not a job store; use Redis, PostgreSQL or SQLite"


def _is_broker_known(file: PythonFile) -> bool:
    """Whether the repository shows that the broker is a store."""
    codes = all_values(file.facts, "broker_url")
    codes += [
        file.code(each.value) for each in file.nodes(cst.Arg) if key_of(each.keyword) == "broker"
    ]
    urls = [literal(each) for each in codes]
    if _schemes(file.facts) - {"memory"}:
        return True
    if all(isinstance(each, str) for each in urls):
        return bool(urls) and all(str(each).partition(":")[0] in STORES for each in urls)
    return {each for module in file.facts.modules.values() for each in module.servers} == {"redis"}


RULE = MakeApp()
