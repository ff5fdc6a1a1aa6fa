"""``Celery(...)`` and its settings become ``App(Config(...))``."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.facts import APP_CLASSES, DJANGO_APP
from taskmq_migrate.model import Edit, Example, NewImport, Page, Safety, Site, Span, Target
from taskmq_migrate.native.appsetup import AppSetup
from taskmq_migrate.native.entries import Schedules
from taskmq_migrate.native.placement import place_of
from taskmq_migrate.native.settings import Setting, config_arguments, is_broker_known
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]

WIDTH = 100


class MakeApp(PythonRule):
    id = "TMQ100"
    title = "Celery(...) and its settings become App(Config(...))"
    targets = frozenset({Target.NATIVE})
    words = ("elery", "CELERY", "BROKER", "broker_url", "task_always_eager", "task_routes")
    page = Page(
        why="A native app gets its settings when it is created. The generated call keeps Celery's "
        "defaults: the queue named celery, one process per CPU, typed JSON, UUIDs, and the "
        "CELERY_BROKER_URL variable. drain_celery runs messages that were queued before the "
        "conversion; remove it once they are gone. Settings modules stay where they are, and the "
        "call reads them. A Django project gets a DjangoApp, which reads the settings on first "
        "use and follows override_settings.",
        risk="The broker must be Redis or another job store. If no file shows which broker it is, "
        "the conversion needs --unsafe. A setting that taskmq cannot honour is marked. Only "
        "settings that the repository mentions are read.",
        examples=(
            Example(
                "app.py",
                before="from celery import Celery\n\n"
                'app = Celery("shop", broker="redis://db/0", backend="redis://db/1", '
                'include=["shop.tasks"])\n'
                'app.conf.update(task_serializer="json", result_expires=3600)\n',
                after="import os\n\nfrom taskmq import App, Config\n\n"
                "app = App(\n"
                "    Config(\n"
                '        transport=os.environ.get("CELERY_BROKER_URL") or "redis://db/0",\n'
                '        default_queue="celery",\n'
                '        pool="processes",\n'
                "        concurrency=os.cpu_count() or 1,\n"
                "        result_ttl=3600,\n"
                '        serializer="typed",\n'
                '        id_format="uuid",\n'
                '        max_message_bytes="64M",\n'
                "        drain_celery=True,\n"
                '        celery_result_backend=os.environ.get("CELERY_RESULT_BACKEND") or '
                '"redis://db/1",\n'
                "    ),\n"
                '    include=["shop.tasks"],\n'
                "    adopt=True,\n"
                ")\n",
            ),
            Example(
                "queues.py",
                before="from celery import Celery\n\n"
                'app = Celery("shop", broker="redis://db")\n'
                'app.conf.task_default_rate_limit = "5/s"\n',
                after="from celery import Celery\n\n"
                "# TODO(taskmq-migrate TMQ100): task_default_rate_limit: set rate_limit= on each "
                "task\n"
                'app = Celery("shop", broker="redis://db")\n'
                'app.conf.task_default_rate_limit = "5/s"\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        if "Celery" not in file.text:
            return
        references = [each for each in file.references() if file.is_(each, *APP_CLASSES)]
        calls = {each.func: each for each in file.nodes(cst.Call)}
        sites = [_site(file, calls[each]) for each in references if each in calls]
        yield from sites
        for node in references:
            if file.enclosing(node, cst.Annotation) is not None:
                if all(each.edits for each in sites):
                    text, imports = file.import_as("taskmq.App", node)
                    edit = file.swap(node, text)
                    safety = max((each.safety for each in sites if each.safety), default=None)
                    yield file.convert_at(
                        node,
                        "the app's type",
                        edit,
                        imports=imports,
                        released=(node,),
                        safety=safety,
                    )
            elif node not in calls:
                yield file.mark_at(node, "create the app with a plain Celery(...) call")


def _site(file: PythonFile, call: cst.Call) -> Site:
    try:
        return _Writer(file, call).site()
    except Unclear as problem:
        return file.mark_at(call, str(problem))


class _Writer:
    """Writes the constructor call of one app."""

    def __init__(self, file: PythonFile, call: cst.Call) -> None:
        self.file = file
        self.call = call
        self.setup = AppSetup(file, call)
        self.settings = self.setup.settings
        self.imports: list[NewImport] = []
        self.released: list[cst.CSTNode] = [call.func]
        named = any(each.django_settings for each in file.facts.modules.values())
        self.is_django = bool(self.setup.django) or named
        start = file.span(self.setup.line).start
        self.newline = file.newline + file.text[file.line_start(start) : start]

    def site(self) -> Site:
        file, setup = self.file, self.setup
        if "CELERY_CONFIG_MODULE" in file.text:
            raise Unclear("CELERY_CONFIG_MODULE: load the module with config_from_object(...)")
        is_known = is_broker_known(file.facts, self.settings.get("broker_url"))
        text = self._constructor() + self._scheduling()
        place = place_of(file, setup)
        edits: list[Edit] = [_removal(file, each) for each in setup.statements if each is not place]
        statement = file.span(_first(setup.line))
        prefix = self._settings_imports(place)
        prefix += file.text[statement.start : file.span(self.call).start]
        if place is not setup.line and isinstance(setup.line, cst.SimpleStatementLine):
            edits.append(_removal(file, setup.line))
        edits.append(file.replace(file.span(_first(place)), prefix, text))
        return file.convert_at(
            self.call,
            "a native app"
            if is_known
            else "a native app, if the broker is Redis; no file shows it",
            *edits,
            imports=tuple(self.imports),
            released=tuple(self.released),
            safety=None if is_known else Safety.UNSAFE,
        )

    def _name(self, full: str) -> str:
        text, imports = self.file.import_as(full, self.call)
        self.imports += imports
        return text

    def _constructor(self) -> str:
        setup, lazy = self.setup, "lambda: " if self.is_django else ""
        os = "os"
        if any(not isinstance(each.node, cst.Import) for each in self.file.global_scope[os]):
            os = "_os"
        self.imports.append(NewImport("os", alias="" if os == "os" else os))
        zone = f'{setup.django}.TIME_ZONE or "UTC"' if setup.django else ""
        config = config_arguments(self.settings, os, zone)
        lines = [f"{lazy}{self._name('taskmq.Config')}("]
        for name, value in config.items():
            lines += _argument(name, value, WIDTH - len(self.newline) - 4)
        lines.append("),")
        if included := self._included():
            lines.append(f"include={lazy}{included},")
        if "task_routes" in self.settings:
            lines.append(f"router={lazy}{self.settings['task_routes'].read()},")
        if self.is_django and "beat_schedule" in self.settings:
            lines.append(f"schedules={lazy}{self.settings['beat_schedule'].read('[]')},")
        if setup.base:
            lines.append(f"base={setup.base},")
        if not self.is_django:
            lines.append("adopt=True,")
        elif not setup.discovers:
            lines.append("discover=False,")
        body = "".join(f"{self.newline}    {each}" for each in lines)
        return f"{self._name(DJANGO_APP if self.is_django else 'taskmq.App')}({body}{self.newline})"

    def _included(self) -> str:
        groups = [
            _modules(self.settings[each])
            for each in ("imports", "include")
            if each in self.settings
        ]
        if self.setup.packages:
            groups.append("[" + ", ".join(f'"{each}"' for each in self.setup.packages) + "]")
        if len(groups) > 1:
            return "[" + ", ".join(f"*{each}" for each in groups) + "]"
        return "".join(groups)

    def _scheduling(self) -> str:
        """The statement that adds the schedules, after the constructor call."""
        setup, loaded = self.setup, self.settings.get("beat_schedule")
        zone = f"{setup.name}.config.timezone"
        if loaded is not None and (setup.schedule or "conf.beat_schedule =" in self.file.text):
            raise Unclear("beat_schedule is set in the settings and here; keep one of the two")
        if setup.schedule is None and (loaded is None or self.is_django):
            return ""
        if not setup.name:
            raise Unclear("beat_schedule: assign the app to a variable")
        if setup.schedule is not None:
            schedules = Schedules.of(self.file, setup.schedule, zone)
            setup.values += schedules.values
            self.imports += schedules.imports
            self.released += schedules.released
            arguments = schedules.lines(self.newline)
        elif loaded is not None:
            arguments = f"*{loaded.read('[]')}, default_tz={zone}"
        return f"{self.newline}{setup.name}.schedule({arguments})"

    def _settings_imports(self, place: cst.CSTNode) -> str:
        """Import a settings module only after calls such as ``load_dotenv()``, as Celery did."""
        file, start = self.file, self.file.span(place).start
        is_late = not self.setup.django and any(
            isinstance(each.value, cst.Call)
            and file.span(each).start < start
            and file.statement(each) not in self.setup.statements
            for each in file.nodes(cst.Expr)
        )
        if not is_late:
            self.imports += self.setup.imports
            return ""
        return "".join(each.statement() + self.newline for each in self.setup.imports)


def _argument(name: str, value: str, width: int) -> list[str]:
    """The lines of one argument of ``Config``. A long one is broken at its first ``or``."""
    line = f"    {name}={value},"
    found = re.fullmatch(r'([\w.]+\("\w+"\)) (or .*)', value)
    if len(line) <= width or found is None:
        return [line]
    return [f"    {name}={found[1]}", f"    {found[2]},"]


def _removal(file: PythonFile, line: cst.SimpleStatementLine) -> Edit:
    """Remove a statement. If it stands between two blank lines, remove one of them too."""
    span, blank = file.lines_of(line), file.newline
    is_alone = file.text.endswith(blank * 2, 0, span.start) and file.text.startswith(
        blank, span.end
    )
    return file.replace(Span(span.start, span.end + len(blank)) if is_alone else span)


def _first(line: cst.CSTNode) -> cst.CSTNode:
    if not isinstance(line, cst.SimpleStatementLine) or len(line.body) != 1:
        raise Unclear("create the app in a statement of its own")
    return line.body[0]


def _modules(setting: Setting) -> str:
    if any(re.fullmatch(r"""\(?\s*["'][\w.]+["']\s*\)?""", each) for each in setting.values):
        raise Unclear("imports: write the modules as a list")
    return setting.read("[]")


RULE = MakeApp()
