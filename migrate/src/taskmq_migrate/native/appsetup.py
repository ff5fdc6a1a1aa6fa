"""Collect an app's configuration from the statements around ``Celery(...)``."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.arguments import Arguments, dict_items, is_literal
from taskmq_migrate.model import NewImport
from taskmq_migrate.names import literal_text
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.settingfacts import key_of
from taskmq_migrate.settingnames import NEW_NAMES, OLD_TO_NEW

from .readers import reading_of
from .settings import Setting
from .sources import is_flask_config, load
from .taskclasses import base_of_all

__all__ = ["AppSetup"]

PARAMETERS = ("main", "loader", "backend", "amqp", "events", "log", "control", "set_as_current")
UNSUPPORTED = frozenset({"loader", "amqp", "events", "log", "control", "tasks", "fixups"})
ALIASES = {"broker": "broker_url", "backend": "result_backend", **OLD_TO_NEW}


class AppSetup:
    """The settings of one app and the statements that give them. Raises `Unclear`."""

    def __init__(self, file: PythonFile, call: cst.Call) -> None:
        self.file = file
        self.line = file.statement(call)
        self.name = ""
        self.statements: list[cst.SimpleStatementLine] = []
        """The statements that the new constructor call replaces."""
        self.uses: list[cst.Name] = []
        """The other uses of the app in the same scope."""
        self.values: list[cst.BaseExpression] = []
        """The expressions that move into the constructor call."""
        self.imports: list[NewImport] = []
        self.django = ""
        self.base = ""
        self.packages: list[str] = []
        self.discovers = False
        self.schedule: cst.BaseExpression | None = None
        self._given: dict[str, Setting] = {}
        self._loaded: dict[str, Setting] = {}
        self._namespace = ""
        self._constructor(call)
        self._statements(call)

    @property
    def settings(self) -> dict[str, Setting]:
        """Code wins over a settings object, unless that has a namespace."""
        first, second = self._given, self._loaded
        if self._namespace:
            first, second = second, first
        return second | {name: each.over(second.get(name)) for name, each in first.items()}

    def _constructor(self, call: cst.Call) -> None:
        given = Arguments.of(call).named(*PARAMETERS)
        if given is None:
            raise Unclear("the arguments are hidden behind * or **; write them out")
        if unsupported := given.keys() & UNSUPPORTED:
            raise Unclear(f"{min(unsupported)}: App has no such argument; remove it")
        if is_literal(given.pop("set_as_current", None), "False"):
            raise Unclear("set_as_current=False: write App(...) by hand, without adopt=True")
        for name in ("main", "autofinalize"):
            given.pop(name, None)
        self._set_namespace(given.pop("namespace", None))
        if "config_source" in given:
            self._load(given.pop("config_source"))
        if "task_cls" in given:
            self._set_base(given.pop("task_cls"))
        self._take({name: each for name, each in given.items() if not is_literal(each, "None")})

    def _statements(self, call: cst.Call) -> None:
        file, assign = self.file, self.file.parent(call)
        if isinstance(assign, cst.Return):
            return
        target = assign.target if isinstance(assign, cst.AnnAssign) else None
        if isinstance(assign, cst.Assign) and len(assign.targets) == 1:
            target = assign.targets[0].target
        if not isinstance(target, cst.Name) or not _is_alone(self.line):
            raise Unclear("assign the app to a plain variable, in a statement of its own")
        self.name, scope = target.value, file.resolver.scope(call)
        for node in file.nodes(cst.Name):
            if node.value != self.name or file.resolver.scope(node) is not scope:
                continue
            parent = file.parent(node)
            if file.span(node).start < file.span(call).end:
                continue
            if isinstance(parent, cst.Attribute) and parent.attr is node:
                continue
            if not isinstance(parent, cst.Attribute) or not self._absorb(parent):
                self.uses.append(node)

    def _absorb(self, node: cst.Attribute) -> bool:
        """Take in a statement that configures the app. False if this is another use."""
        file, name = self.file, node.attr.value
        around = file.parent(node)
        if name == "conf":
            return self._conf(node)
        if name == "Task" and isinstance(around, cst.AssignTarget):
            self._set_base(self._assigned(around))
        elif name == "Task":
            return isinstance(around, cst.Arg)  # a base class, which TMQ116 replaces
        elif name == "config_from_object":
            given = self._arguments(node, "obj", "silent", "force", "namespace")
            self._set_namespace(given.get("namespace"))
            if "obj" not in given or self._loaded:
                raise Unclear("config_from_object: load the settings from one object, once")
            self._load(given["obj"])
        elif name == "autodiscover_tasks":
            self._discover(self._arguments(node, "packages", "related_name", "force"))
        elif name in ("set_default", "set_current"):
            self._arguments(node)
        else:
            return False
        return True

    def _conf(self, conf: cst.Attribute) -> bool:
        file, around = self.file, self.file.parent(conf)
        holder = file.parent(around) if around is not None else None
        name = key_of(around)
        if name == "update" and isinstance(holder, cst.Call):
            self._replace(file.parent(holder))
            for each in holder.args:
                items = {each.keyword.value: each.value} if each.keyword else dict_items(each.value)
                if items is not None:
                    self._take(items)
                elif is_flask_config(each.value):
                    self.values.append(each.value)
                    self._override(load(file, each.value, "").settings)
                else:
                    raise Unclear("conf.update: its settings cannot be read here; write them out")
            return True
        if name and isinstance(holder, cst.AssignTarget):
            if ALIASES.get(name, name) == "beat_schedule":
                return False  # TMQ160
            self._take({name: self._assigned(holder)})
            return True
        if reading_of(file, conf) is None:
            raise Unclear("conf: set each setting once, with a plain assignment")
        return False

    def _take(self, given: dict[str, cst.BaseExpression]) -> None:
        for key, value in given.items():
            name = ALIASES.get(key, key)
            if name.lower().removeprefix("celery_") in NEW_NAMES and name not in NEW_NAMES:
                if not self._namespace:
                    continue  # Celery ignores a prefixed name if it has no namespace.
                name = name.lower().removeprefix("celery_")
            if name == "beat_schedule":
                self.schedule = value
                continue
            self.values.append(value)
            code = self.file.source(self.file.whole(value))
            self._override({name: Setting(code, (code,))})

    def _override(self, settings: dict[str, Setting]) -> None:
        for name, each in settings.items():
            self._given[name] = each.over(self._given.get(name))

    def _set_namespace(self, node: cst.BaseExpression | None) -> None:
        if node is not None and not is_literal(node, "None"):
            text = literal_text(node)
            if text is None:
                raise Unclear("namespace: write it as a string literal")
            self._namespace = text

    def _load(self, source: cst.BaseExpression) -> None:
        loaded = load(self.file, source, self._namespace)
        self._loaded, self.django = loaded.settings, loaded.django
        self.imports += loaded.imports
        self.values.append(source)

    def _set_base(self, node: cst.BaseExpression) -> None:
        self.base = base_of_all(self.file, node)
        self.values.append(node)

    def _discover(self, given: dict[str, cst.BaseExpression]) -> None:
        packages = given.get("packages")
        if isinstance(packages, cst.Lambda):
            packages = packages.body
        module = literal_text(given["related_name"]) if "related_name" in given else "tasks"
        if module == "tasks" and (packages is None or _is_installed_apps(self.file, packages)):
            self.discovers = True
            return
        listed = packages.elements if isinstance(packages, cst.List | cst.Tuple) else None
        names = [literal_text(each.value) for each in listed or ()]
        if listed is None or module is None or None in names:
            raise Unclear("autodiscover_tasks: list the packages as string literals")
        for name in (f"{each}.{module}" for each in names):
            if self.file.facts.module(name, self.file.path) is None:
                raise Unclear(
                    f"autodiscover_tasks: no tasks were found in {name}; remove that package, or "
                    "name its module in Celery(include=[...])"
                )
            self.packages.append(name)

    def _arguments(self, method: cst.Attribute, *names: str) -> dict[str, cst.BaseExpression]:
        call = self.file.parent(method)
        given = Arguments.of(call).named(*names) if isinstance(call, cst.Call) else None
        if call is None or given is None:
            raise Unclear(f"{method.attr.value}: call it with its arguments written out")
        self._replace(self.file.parent(call))
        return given

    def _assigned(self, target: cst.AssignTarget) -> cst.BaseExpression:
        assign = self.file.parent(target)
        if not isinstance(assign, cst.Assign) or len(assign.targets) != 1:
            raise Unclear("assign each setting in a statement of its own")
        self._replace(assign)
        return assign.value

    def _replace(self, statement: cst.CSTNode | None) -> None:
        line = self.file.parent(statement) if statement is not None else None
        if not isinstance(line, cst.SimpleStatementLine) or not _is_alone(line):
            raise Unclear("configure the app in statements of their own, one per line")
        if self.file.parent(line) is not self.file.parent(self.line):
            raise Unclear(
                "a setting is made under a condition; assign it once, with a conditional expression"
            )
        self.statements.append(line)


def _is_alone(line: cst.CSTNode) -> bool:
    return isinstance(line, cst.SimpleStatementLine) and len(line.body) == 1


def _is_installed_apps(file: PythonFile, node: cst.BaseExpression) -> bool:
    return key_of(node) == "INSTALLED_APPS" or "apps.get_app_configs()]" in file.code(node)
