"""What the names of a project stand for: apps, tasks, task decorators and task classes."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from .moduleindex import FOREIGN, ConfigSource, ModuleFacts, ModuleIndex, SettingFact

__all__ = ["FOREIGN", "UNKNOWN", "ConfigSource", "Facts", "ModuleFacts", "SettingFact"]

APP_CLASSES = frozenset({"celery.Celery", "celery.app.Celery", "celery.app.base.Celery"})
NATIVE_APPS = frozenset(
    {
        "taskmq.compat.ConvertedApp",
        "taskmq.integrations.django.ConvertedDjangoApp",
        "taskmq.integrations.django.DjangoApp",
    }
)
"""The subclasses of ``taskmq.App``."""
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
    **dict.fromkeys(("amqp", "amqps", "amqp+state", "pyamqp", "librabbitmq"), "amqp"),
}
UNKNOWN = "<unknown>"
QUEUE_PACKAGES = ("billiard", "celery", "kombu", "taskmq")


class Facts(ModuleIndex):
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
        super().__init__(modules)
        self.sent_indirectly = frozenset(sent_indirectly)
        self.skips_tests = skips_tests
        self._makers: dict[tuple[str, str], bool] = {}
        self._offers: dict[str, frozenset[str]] = {}
        self._tasks: dict[tuple[str, str], bool] = {}

    def __getstate__(self) -> dict[str, object]:
        """Pickle the facts without the caches."""
        return {**self.__dict__, "_canonical": {}, "_places": {}, "_makers": {}, "_tasks": {}}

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
            makers = self.reachable(name, near, _bases_and_results)
            self._makers[name, near] = any(each in APP_CLASSES for each, _ in makers)
        return self._makers[name, near]

    def is_task_decorator(self, name: str, near: str = "") -> bool:
        """Whether decorating with a name makes a task: ``shared_task``, ``app.task``."""
        name = self.canonical(name, near)
        if name in TASK_DECORATORS:
            return True
        owner, _, last = name.rpartition(".")
        return last == "task" and bool(owner) and self.is_app(owner, near)

    def is_task_name(self, name: str, near: str = "") -> bool:
        """Whether a task of the project is registered under this name."""
        is_given = any(name in module.task_names for module in self.modules.values())
        return is_given or self.is_task(name, near)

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
