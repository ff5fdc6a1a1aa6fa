"""Facts about the whole project, gathered from each file before any rule runs.

Names are full dotted names. A name of the project starts with the module that defines it, derived
from its path: ``src.proj.tasks.add`` for ``add`` in ``src/proj/tasks.py``. Imports say
``proj.tasks.add``; `Facts` finds the module by the end of its path.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property

__all__ = ["UNKNOWN", "ConfigSource", "Facts", "ModuleFacts", "SettingFact"]

APP_CLASSES = frozenset({"celery.Celery", "celery.app.Celery", "celery.app.base.Celery"})
DJANGO_APP = "taskmq.integrations.django.DjangoApp"
APP_OBJECTS = frozenset(
    {
        "celery.current_app",
        "celery._state.current_app",
        "celery.app.default_app",
        "celery.app.app_or_default",
        "celery.app.current_app",
    }
)
TASK_DECORATORS = frozenset(
    {
        "celery.shared_task",
        "celery.app.shared_task",
        "celery.task",
        "celery.decorators.task",
        "celery.decorators.periodic_task",
        "celery.task.task",
        "celery.task.periodic_task",
        "celery.task.base.task",
        "celery.contrib.django.task.shared_task",
    }
)
TASK_CLASSES = frozenset(
    {"celery.Task", "celery.app.task.Task", "celery.task.Task", "celery.task.base.Task"}
)
BROKERS = {
    **dict.fromkeys(("redis", "rediss", "sentinel", "redis+socket"), "redis"),
    **dict.fromkeys(("amqp", "amqps", "pyamqp", "librabbitmq"), "amqp"),
}
FOREIGN = frozenset({"__future__", "celery", "datetime", "django", "kombu", "logging", "os", "sys"})
UNKNOWN = "<unknown>"
QUEUE_PACKAGES = ("billiard", "celery", "kombu", "taskmq")
LIBRARIES = FOREIGN | {"billiard", "builtins", "flask", "functools", "pytest", "taskmq", "typing"}
"""Packages whose names the rules know. A file in a subfolder never stands in for one of them."""


@dataclass(frozen=True)
class ConfigSource:
    """One way in which an app gets its settings.

    ``how`` is ``module`` (a dotted name in `reference`), ``object`` (the full name of a class or
    instance), ``django`` (the settings of Django), ``envvar`` (a variable that names the module)
    or ``unknown``. The namespace is empty where there is none, None where it cannot be read.
    """

    how: str
    reference: str
    namespace: str | None
    path: str
    line: int


@dataclass(frozen=True)
class SettingFact:
    """A value of a setting. ``owner`` is empty at a module's top level; see `settingfacts`."""

    owner: str
    name: str
    code: str
    always: bool = False
    """Whether it is assigned at the top level, outside of any condition."""


@dataclass(frozen=True)
class ModuleFacts:
    """The facts about one Python file."""

    path: str
    module: str
    bindings: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Names at the top level that imports bind."""
    aliases: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Names at the top level that are another name's value."""
    imports: tuple[str, ...] = ()
    """Modules that the file imports by an absolute name, as it spells them."""
    stars: tuple[str, ...] = ()
    """Modules whose names are all imported."""
    results: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Names bound to the result of a call, with the full names of the callable."""
    factories: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Functions that return the result of calling one of these names."""
    decorated: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Functions and the full names of their decorators."""
    classes: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Classes and the full names of their bases."""
    attributes: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Classes and the names that their bodies bind."""
    methods: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Classes and the methods that they define."""
    configuration: tuple[ConfigSource, ...] = ()
    django_settings: tuple[str, ...] = ()
    """Modules that are named as ``DJANGO_SETTINGS_MODULE``."""
    settings: tuple[SettingFact, ...] = ()
    brokers: frozenset[str] = frozenset()
    """The schemes of broker URLs that are written as literals."""
    names: frozenset[str] = frozenset()
    """Everything bound at the top level."""
    tracks_started: bool = False
    """Whether the file may turn ``task_track_started`` on."""
    default_bases: tuple[str, ...] = ()
    """Classes that the file makes an app's default task class; empty text for an unknown one."""
    default_members: frozenset[str] = frozenset()
    """The members of such a class if a function defines it."""
    sends: frozenset[tuple[str, str]] = frozenset()
    """Names that may be tasks, each with a native method that submits it; see `sends_in`."""
    depth: int = 1
    """The minimum number of parts in its import name: one more for each enclosing package."""


Place = tuple[ModuleFacts, str, str]
"""A module, a name in that module, and further attributes."""


class Facts:
    """The facts of all modules. Immutable once built, and sent to every process."""

    def __init__(
        self,
        modules: Iterable[ModuleFacts] = (),
        *,
        skips_tests: bool = False,
        sent_indirectly: Iterable[str] = (),
    ) -> None:
        """With ``skips_tests``, files are parsed without the tests that no rule can match.
        ``sent_indirectly`` are the tasks with callers that `send_methods` does not see."""
        self.sent_indirectly = frozenset(sent_indirectly)
        self.skips_tests = skips_tests
        self.modules: dict[str, ModuleFacts] = {each.path: each for each in modules}
        self._canonical: dict[tuple[str, str], str] = {}
        self._places: dict[tuple[str, str], Place | None] = {}
        self._makers: dict[tuple[str, str], bool] = {}
        self._offers: dict[str, frozenset[str]] = {}
        self._tasks: dict[tuple[str, str], bool] = {}

    def __getstate__(self) -> dict[str, object]:
        """Pickle the facts without the caches."""
        return {**self.__dict__, "_canonical": {}, "_places": {}, "_makers": {}, "_tasks": {}}

    @cached_property
    def _by_last(self) -> dict[str, list[ModuleFacts]]:
        index: dict[str, list[ModuleFacts]] = {}
        for each in self.modules.values():
            index.setdefault(each.module.rpartition(".")[2], []).append(each)
        return index

    def module(self, name: str, near: str = "") -> ModuleFacts | None:
        """The module of the project that a dotted name means, seen from the file ``near``.

        ``celery`` is never the module ``shop/celery.py``. Where several paths end with the name,
        the one that shares most folders with ``near`` is taken.
        """
        suffix, parts = f".{name}", name.count(".") + 1
        is_library = name.partition(".")[0] in LIBRARIES
        found = [
            each
            for each in self._by_last.get(name.rpartition(".")[2], [])
            if each.module == name
            or (not is_library and each.module.endswith(suffix) and parts >= each.depth)
        ]
        if not found:
            return None
        return max(found, key=lambda each: (_shared(each.path, near), each.module == name))

    def is_own_package(self, name: str) -> bool:
        """Whether a top-level module or package is the project's, not a dependency."""
        return name not in LIBRARIES and name in self._roots

    @cached_property
    def _roots(self) -> frozenset[str]:
        names = [(each.module.split("."), each.depth) for each in self.modules.values()]
        return frozenset(root for parts, depth in names for root in (parts[0], parts[-depth:][0]))

    def canonical(self, name: str, near: str = "") -> str:
        """Resolve a name through the project's re-exports and aliases."""
        key = (name, near)
        found = self._canonical.get(key)
        if found is None:
            found = self._canonical[key] = self._follow(name, near, set())
        return found

    def defined_as(self, name: str, near: str = "") -> str:
        """Where a name is bound to a value: through imports of the project, not through aliases."""
        return self._follow(name, near, set(), aliases=False)

    def _follow(
        self, name: str, near: str, seen: set[tuple[str, str]], *, aliases: bool = True
    ) -> str:
        """Each binding is visited once, so import cycles end."""
        found = self.locate(name, near)
        if found is None:
            return name
        module, inner, rest = found
        if (module.path, inner) in seen:
            return name
        seen.add((module.path, inner))
        targets = module.bindings.get(inner, ())
        if aliases:
            targets += module.aliases.get(inner, ())
        if len(targets) == 1:
            return self._follow(targets[0] + rest, module.path, seen, aliases=aliases)
        if targets:
            # An import with a fallback: prefer the imported name to the local definition.
            foreign = [each for each in targets if self.locate(each, module.path) is None]
            if len(foreign) >= 1:
                return foreign[0] + rest
            return name
        if inner not in module.names:
            for star in module.stars:
                starred = f"{star}.{inner}{rest}"
                followed = self._follow(starred, module.path, seen, aliases=aliases)
                if followed != starred or self._defines(star, inner, module.path):
                    return followed
        return f"{module.module}.{inner}{rest}"

    def _defines(self, module_name: str, inner: str, near: str) -> bool:
        module = self.module(module_name, near)
        return module is not None and inner in module.names

    def locate(self, name: str, near: str) -> Place | None:
        """Split a full name into its module, the name in that module, and further attributes."""
        if (name, near) not in self._places:
            self._places[name, near] = self._split(name, near)
        return self._places[name, near]

    def _split(self, name: str, near: str) -> Place | None:
        parts = name.split(".")
        for length in range(len(parts) - 1, 0, -1):
            module = self.module(".".join(parts[:length]), near)
            if module is not None:
                rest = "".join(f".{each}" for each in parts[length + 1 :])
                return module, parts[length], rest
        return None

    # -- classifying names --------------------------------------------------------------------

    def is_app(self, name: str, near: str = "") -> bool:
        """Whether a name is a Celery app."""
        name = self.canonical(name, near)
        if name in APP_OBJECTS:
            return True
        found = self.locate(name, near)
        if found is None or found[2]:
            return False
        module, inner, _ = found
        return any(self.makes_app(each, module.path) for each in module.results.get(inner, ()))

    def makes_app(self, name: str, near: str = "") -> bool:
        """Whether calling a name gives a Celery app: the class, a subclass, a factory."""
        if (name, near) not in self._makers:
            makers = self._reachable(name, near, _bases_and_results)
            self._makers[name, near] = any(each in APP_CLASSES for each, _ in makers)
        return self._makers[name, near]

    def _reachable(
        self, name: str, near: str, edges: Callable[[ModuleFacts, str], Iterable[str]]
    ) -> Iterator[tuple[str, str]]:
        """A name and all that ``edges`` lead to, each once, with the file that mentions it."""
        stack, seen = [(name, near)], {(name, near)}
        while stack:
            name, near = stack.pop()
            name = self.canonical(name, near)
            yield name, near
            found = self.locate(name, near)
            if found is not None and not found[2]:
                fresh = {(each, found[0].path) for each in edges(found[0], found[1])} - seen
                seen |= fresh
                stack += sorted(fresh)

    def lineage(self, name: str, near: str = "") -> Iterator[tuple[str, str]]:
        """A class and all its bases, each with the file that mentions it."""
        return self._reachable(name, near, lambda module, inner: module.classes.get(inner, ()))

    def is_task_decorator(self, name: str, near: str = "") -> bool:
        """Whether decorating with a name makes a task: ``shared_task``, ``app.task``."""
        name = self.canonical(name, near)
        if name in TASK_DECORATORS:
            return True
        owner, _, last = name.rpartition(".")
        return last == "task" and bool(owner) and self.is_app(owner, near)

    def is_task(self, name: str, near: str = "") -> bool:
        """Whether a name is a task: a decorated function, or an instance that an app registers.

        Native ones count too, so that a second run recognizes converted code.
        """
        if (name, near) not in self._tasks:
            self._tasks[name, near] = self._is_task(self.canonical(name, near), near)
        return self._tasks[name, near]

    def _is_task(self, name: str, near: str) -> bool:
        found = self.locate(name, near)
        if found is None or found[2]:
            return False
        module, inner, _ = found
        decorators = module.decorated.get(inner, ())
        if any(
            self.is_task_decorator(each, module.path)
            or self._is_native_decorator(each, module.path)
            for each in decorators
        ):
            return True
        return any(
            each.endswith(".register_task") and self.is_app(each.rpartition(".")[0], module.path)
            for each in module.results.get(inner, ())
        )

    def _is_native_decorator(self, name: str, near: str) -> bool:
        """Whether a name is a native task decorator: ``task`` or ``app.task``."""
        name = self.canonical(name, near)
        owner, _, last = name.rpartition(".")
        if last != "task":
            return False
        if owner.endswith(".engine") and self.is_app(owner.removesuffix(".engine"), near):
            return True
        found = self.locate(owner, near) if owner != "taskmq" else None
        return owner == "taskmq" or (
            found is not None and "taskmq.App" in found[0].results.get(found[1], ())
        )

    def is_task_class(self, name: str, near: str = "") -> bool:
        """Whether a name is ``celery.Task``, ``app.Task`` or a class derived from one."""
        return any(self.is_base_of_tasks(*each) for each in self.lineage(name, near))

    def is_base_of_tasks(self, name: str, near: str = "") -> bool:
        """Whether a name is ``celery.Task`` or ``app.Task`` itself."""
        owner, _, last = name.rpartition(".")
        return name in TASK_CLASSES or (last == "Task" and bool(owner) and self.is_app(owner, near))

    def members(self, name: str, near: str = "") -> frozenset[str]:
        """The members of a project class, including inherited ones."""
        members: set[str] = set()
        for each in self.lineage(name, near):
            found = self.locate(*each)
            if found is not None and not found[2]:
                module, inner, _ = found
                members.update(module.attributes.get(inner, ()), module.methods.get(inner, ()))
        return frozenset(members)

    def derives_from(self, name: str, wanted: Collection[str], near: str = "") -> bool:
        """Whether a name is one of these classes, or derives from one, as far as can be seen."""
        return any(each in wanted for each, _ in self.lineage(name, near))

    def offers(self, module: ModuleFacts) -> frozenset[str]:
        """A module's names for apps, tasks, task classes and Celery's own objects."""
        if module.path not in self._offers:
            tests = (self.is_app, self.makes_app, self.is_task, self.is_task_class)
            self._offers[module.path] = frozenset(
                name
                for name in module.names
                for full in [self.canonical(f"{module.module}.{name}", module.path)]
                if full.partition(".")[0] in QUEUE_PACKAGES
                or self.is_task_decorator(full, module.path)
                or any(test(full, module.path) for test in tests)
            )
        return self._offers[module.path]

    def is_watched(self, path: str, name: str) -> bool:
        """Whether a file's global name may lead to something that a module `offers`."""
        module = self.modules.get(path)
        if module is None:
            return False
        if name not in module.names or name in self.offers(module):  # A rule may have added it.
            return True
        targets = module.bindings.get(name, ())
        return any(each.rpartition(".")[2] in self._offering_packages for each in targets)

    @cached_property
    def _offering_packages(self) -> frozenset[str]:
        """Each part of the name of each module that offers something."""
        modules = [each for each in self.modules.values() if self.offers(each)]
        return frozenset(part for each in modules for part in each.module.split("."))

    def app_path(self, spec: str) -> str | None:
        """``module:name`` of the app that ``celery -A`` takes for a text; None if it is not seen.

        The search order is Celery's: the name that is given, then ``app`` and ``celery`` in the
        module, then the same in its module ``celery``, then any other name.
        """
        name, _, attribute = spec.partition(":")
        if attribute:
            return spec if self.is_app(f"{name}.{attribute}") else None
        owner, _, last = name.rpartition(".")
        module = self.module(name)
        if module is None:
            holder = self.module(owner) if owner else None
            if holder is not None and self.is_app(f"{owner}.{last}", holder.path):
                return f"{owner}:{last}"
            return None
        inner = self.module(f"{name}.celery", module.path)
        for one, path in ((module, name), (inner, f"{name}.celery")):
            for each in ("app", "celery") if one is not None else ():
                if one is not None and self._holds_app(one, each):
                    return f"{path}:{each}"
        others = sorted(each for each in module.names if self._holds_app(module, each))
        return f"{name}:{others[0]}" if others else None

    def _holds_app(self, module: ModuleFacts, name: str) -> bool:
        return name in module.names and self.is_app(f"{module.module}.{name}", module.path)

    @cached_property
    def only_app(self) -> str | None:
        """Full name of the one app that the project makes, outside of its tests and templates.

        Native ones count too, so that a second run recognizes converted code.
        """
        found = [
            f"{module.module}.{name}"
            for module in self.modules.values()
            if "test" not in module.path and "template" not in module.path
            for name in sorted(module.results)
            if "taskmq.App" in module.results[name]
            or self.is_app(f"{module.module}.{name}", module.path)
        ]
        return found[0].removeprefix("src.") if len(found) == 1 else None

    def app_import_name(self, path: str) -> str | None:
        """The dotted name by which the file ``path`` imports the project's only app."""
        owner, _, name = (self.only_app or "").rpartition(".")
        module = self.module(owner) if owner else None
        return None if module is None else f"{self.import_name(module, path)}.{name}"

    def import_name(self, module: ModuleFacts, path: str) -> str:
        """A module's name without the folders that are on ``sys.path``.

        The imports of the file ``path`` show those folders; otherwise those of other files do.
        """
        own = self.modules.get(path)
        for importer in (*([own] if own else []), *self.modules.values()):
            for spelled in importer.imports:
                found = self.module(spelled, importer.path)
                root = None if found is None else found.module.removesuffix(spelled)
                if root is not None and module.module.startswith(root):
                    name = module.module.removeprefix(root)
                    if importer is own or name.partition(".")[0] == spelled.partition(".")[0]:
                        return name
        if module.depth > 1:
            return ".".join(module.module.split(".")[-module.depth :])
        return module.module.removeprefix("src.")

    @cached_property
    def send_methods(self) -> dict[str, set[str]]:
        """The native methods through which each task's visible callers will submit it."""
        found: dict[str, set[str]] = {}
        for module in self.modules.values():
            for name, method in module.sends:
                if self.is_task(name, module.path):
                    found.setdefault(self.canonical(name, module.path), set()).add(method)
        return found

    @cached_property
    def default_task_members(self) -> frozenset[str]:
        """What the apps' default task classes define. It includes `UNKNOWN` if one of them, or a
        base, is not in the project."""
        members: set[str] = set()
        for module in self.modules.values():
            members |= module.default_members
            for base in module.default_bases:
                members |= self.members(base, module.path)
                if not all(self._is_known_class(*each) for each in self.lineage(base, module.path)):
                    members.add(UNKNOWN)
        return frozenset(members)

    def _is_known_class(self, name: str, near: str) -> bool:
        found = self.locate(name, near)
        is_own = found is not None and found[1] in found[0].classes
        is_library = name.startswith(("celery.", "builtins.", "abc.", "typing."))
        return is_own or is_library or self.is_base_of_tasks(name, near)

    @cached_property
    def tracks_started(self) -> bool:
        """Whether running tasks have the state STARTED."""
        return any(module.tracks_started for module in self.modules.values())

    @cached_property
    def has_shared_tasks(self) -> bool:
        """Whether there are tasks that belong to no app by their decorator."""
        return any(
            self.canonical(each, module.path) in TASK_DECORATORS | {"taskmq.task"}
            for module in self.modules.values()
            for decorators in module.decorated.values()
            for each in decorators
        )

    @cached_property
    def app_stands_alone(self) -> bool:
        """Whether the only app's module imports nothing from the project at import time, so that
        any module can import it without a cycle."""
        if self.only_app is None:
            return False
        module = self.module(self.only_app.rpartition(".")[0])
        if module is None:
            return False
        imported = {each for names in module.bindings.values() for each in names} | {*module.stars}
        roots = {each.partition(".")[0] for each in imported}
        if "." not in self.only_app.rpartition(".")[0]:
            return roots <= FOREIGN
        return module.module.removeprefix("src.").partition(".")[0] not in roots

    # -- configuration ------------------------------------------------------------------------

    @cached_property
    def configuration(self) -> tuple[ConfigSource, ...]:
        """Every way in which an app of the project gets its settings."""
        return tuple(each for module in self.modules.values() for each in module.configuration)

    @cached_property
    def broker(self) -> str:
        """``redis`` or ``amqp``, if every broker whose URL can be seen is of that kind."""
        schemes = {each for module in self.modules.values() for each in module.brokers}
        kinds = {BROKERS.get(each, "other") for each in schemes - {"memory", "filesystem"}}
        return kinds.pop() if len(kinds) == 1 else ""

    @cached_property
    def django_settings(self) -> frozenset[str]:
        """The paths of Django's settings modules, including the modules that they import from."""
        named = [
            found.path
            for module in self.modules.values()
            for name in module.django_settings
            if (found := self.module(name, module.path))
        ]
        queue, paths = list(named), set(named)
        while queue:
            module = self.modules[queue.pop()]
            for star in module.stars:
                found = self.module(star, module.path)
                if found is not None and found.path not in paths:
                    paths.add(found.path)
                    queue.append(found.path)
        return frozenset(paths)


def _bases_and_results(module: ModuleFacts, name: str) -> tuple[str, ...]:
    return module.classes.get(name, ()) + module.factories.get(name, ())


def _shared(one: str, other: str) -> int:
    """How many leading folders two paths share."""
    count = 0
    for left, right in zip(one.split("/")[:-1], other.split("/")[:-1], strict=False):
        if left != right:
            break
        count += 1
    return count
