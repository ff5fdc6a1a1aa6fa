"""What the names of a project stand for: apps, tasks, task decorators and task classes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property

from taskmq_migrate.answers import Answers
from taskmq_migrate.text.kinds import is_test_file

from .appindex import APP_CLASSES, APP_OPTION, NATIVE_APPS, AppIndex
from .decoratorforms import DecoratorForm
from .moduleindex import FOREIGN, ConfigSource, ModuleFacts, SettingFact
from .releases import Evidence, Release, release_of

__all__ = [
    "APP_CLASSES",
    "APP_OPTION",
    "FOREIGN",
    "NATIVE_APPS",
    "NATIVE_CURRENT_APP",
    "QUEUE_PACKAGES",
    "SINGLETON_CLASSES",
    "TASK_CLASSES",
    "UNKNOWN",
    "ConfigSource",
    "Facts",
    "ModuleFacts",
    "SettingFact",
]

TASK_DECORATORS = frozenset(
    {"celery.shared_task", "celery.app.shared_task", "celery.task", "celery.decorators.task"}
    | {"celery.decorators.periodic_task", "celery.task.task", "celery.task.periodic_task"}
    | {"celery.task.base.task", "celery.contrib.django.task.shared_task"}
)
TASK_CLASSES = frozenset(
    {"celery.Task", "celery.app.task.Task", "celery.task.Task", "celery.task.base.Task"}
)
SINGLETON_CLASSES = ("celery_singleton.Singleton", "celery_singleton.singleton.Singleton")
BROKERS = {
    **dict.fromkeys(("redis", "rediss", "sentinel", "redis+socket"), "redis"),
    **dict.fromkeys(("amqp", "amqps", "amqp+state", "pyamqp", "librabbitmq"), "amqp"),
}
TEST_ENVIRONMENT = re.compile(
    r"(?:^|[/._-])(?:(?:py)?tests?|testing|conftest|ci|circleci|travis|tox)(?:$|[/._-])"
)
NATIVE_CURRENT_APP = "taskmq.compat.current_app"
UNKNOWN = "<unknown>"
QUEUE_PACKAGES = ("billiard", "celery", "kombu", "taskmq")


class Facts(AppIndex):
    """The facts of all modules. Immutable once built, and sent to every process."""

    def __init__(
        self,
        modules: Iterable[ModuleFacts] = (),
        *,
        skips_tests: bool = False,
        mocks: frozenset[tuple[str, str]] = frozenset(),
        forms: Iterable[DecoratorForm] = (),
        other_packages: frozenset[str] = frozenset(),
        release_evidence: Iterable[Evidence] = (),
        selected: frozenset[str] = frozenset(),
        answers: Answers | None = None,
        line_lengths: Mapping[str, int] | None = None,
        features: frozenset[str] = frozenset(),
    ) -> None:
        """With ``skips_tests``, files are parsed without the tests that no rule can match.
        ``mocks`` are those of `Hints.mocks`.
        ``other_packages`` are the top-level import names of the files without Celery.
        ``selected`` are the files that the run may change.
        ``features`` are those of `inexact.features_of`, until the last step is taken."""
        super().__init__(modules)
        self.mocks = mocks
        self.skips_tests = skips_tests
        self.other_packages = other_packages
        self.release_evidence = tuple(release_evidence)
        self.selected = selected
        self.features = features
        self.answers = answers or Answers()
        self.line_lengths = line_lengths or {}
        self.forms = {each.name: each for each in forms}
        self._wrapped: dict[tuple[str, str], list[tuple[str, str]]] = {}
        self._offers: dict[str, frozenset[str]] = {}
        self._tasks: dict[tuple[str, str], bool] = {}

    def __getstate__(self) -> dict[str, object]:
        """Pickle the facts without the caches."""
        caches = ("_canonical", "_places", "_makers", "_tasks", "_wrapped")
        return {**self.__dict__, **{name: {} for name in caches}}

    def with_forms(self, forms: Iterable[DecoratorForm]) -> Facts:
        """The same facts with other forms of the project's decorators."""
        return self._copy(forms, self.mocks)

    def with_mocks(self, mocks: frozenset[tuple[str, str]]) -> Facts:
        """The same facts, with the members of tasks that tests replace."""
        return self._copy(self.forms.values(), mocks)

    def _copy(self, forms: Iterable[DecoratorForm], mocks: frozenset[tuple[str, str]]) -> Facts:
        return Facts(
            self.modules.values(),
            skips_tests=self.skips_tests,
            mocks=mocks,
            other_packages=self.other_packages,
            release_evidence=self.release_evidence,
            selected=self.selected,
            answers=self.answers,
            line_lengths=self.line_lengths,
            features=self.features,
            forms=forms,
        )

    def is_mocked(self, task: str, member: str) -> bool:
        """Whether the uses of a task's member must stay, because a test may replace it."""
        return ("", member) in self.mocks or (task.rpartition(".")[2], member) in self.mocks

    def has_own_maker(self, name: str, near: str = "") -> bool:
        """Whether an app's own class, or an assignment, may replace its method ``task``."""
        app = self.canonical(name, near)
        is_overridden = any("task" in self.members(*each) for each in self.origins(app, near))
        return is_overridden or app in self._replaced_makers or app in self.library_apps

    @cached_property
    def _replaced_makers(self) -> frozenset[str]:
        modules = [each for each in self.modules.values() if not is_test_file(each.path)]
        return frozenset(
            self.canonical(name, each.path) for each in modules for name in each.replaced_makers
        )

    def is_task_decorator(self, name: str, near: str = "") -> bool:
        """Whether decorating with a name makes a task: ``shared_task``, ``app.task``."""
        name = self.canonical(name, near)
        if name in TASK_DECORATORS:
            return True
        owner, _, last = name.rpartition(".")
        return last == "task" and bool(owner) and self.is_app(owner, near)

    @cached_property
    def task_aliases(self) -> frozenset[str]:
        """The names under which modules offer tasks."""
        return frozenset(
            name
            for module in self.modules.values()
            for name in module.names
            if self.is_task(f"{module.module}.{name}", module.path)
        )

    def is_wrapper(self, name: str, near: str = "") -> bool:
        """Whether a name is a project's own decorator that makes Celery tasks."""
        return not self.is_task_decorator(name, near) and any(
            self.is_task_decorator(maker, path)
            or (maker.endswith(".task") and self.makes_app(maker.removesuffix(".task"), path))
            for maker, path in self._makers_behind(name, near)
        )

    def is_native_wrapper(self, name: str, near: str = "") -> bool:
        """Whether a name is a project's own decorator that makes only native tasks."""
        makers = self._makers_behind(name, near)
        is_native = any(self._is_native_decorator(*each) for each in makers)
        return is_native and not self.is_wrapper(name, near)

    def _makers_behind(self, name: str, near: str) -> list[tuple[str, str]]:
        """The callables that a decorator may hand its function to, directly or through others."""
        if (name, near) not in self._wrapped:
            found = list(dict.fromkeys(self._delegates(name, near)))
            for each in found:  # The list grows while it is read.
                found += [one for one in dict.fromkeys(self._delegates(*each)) if one not in found]
            self._wrapped[name, near] = found
        return self._wrapped[name, near]

    def _delegates(self, name: str, near: str) -> Iterator[tuple[str, str]]:
        name = self.canonical(name, near)
        found = self.locate(name, near)
        if found is None:
            return
        module, inner, method = found
        places = [(module, inner)]
        if method:
            owner = name.removesuffix(method)
            classes = [*self.origins(owner, near), *self.lineage(owner, near)]
            places = [each for one in classes if (each := self.bound_in(*one)) is not None]
        for module, inner in places:
            yield from ((each, module.path) for each in module.wrappers.get(inner + method, ()))

    @cached_property
    def own_decorators(self) -> list[tuple[str, str]]:
        """The file and name of each global wrapper, and of each alias of ``app.task``."""
        return [
            (module.path, name)
            for module in self.modules.values()
            for name in sorted({*module.wrappers, *module.aliases} & module.names)
            for full in [f"{module.module}.{name}"]
            if (name in module.wrappers and self.is_wrapper(full, module.path))
            or (
                self.is_task_decorator(full, module.path)
                and self.canonical(full, module.path) not in TASK_DECORATORS
            )
        ]

    @cached_property
    def maker_names(self) -> frozenset[str]:
        """The last part of every name that may make Celery tasks."""
        return frozenset({"task", "shared_task"}).union(
            name.rpartition(".")[2]
            for module in self.modules.values()
            for name in {*module.wrappers, *module.aliases, *module.bindings}
            for full in [f"{module.module}.{name}"]
            if self.is_wrapper(full, module.path) or self.is_task_decorator(full, module.path)
        )

    def form(self, name: str, near: str = "") -> DecoratorForm | None:
        """The form of a project's own decorator, or of an alias of ``app.task``."""
        if not self.forms:
            return None
        own = self.forms.get(self.defined_as(name, near))
        return own or self.forms.get(self.canonical(name, near))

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
            or self.is_wrapper(each, module.path)
            or self.is_native_wrapper(each, module.path)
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
        return owner in ("taskmq", "taskmq.compat") or any(
            each == "taskmq.App" for each, _ in self.origins(owner, near)
        )

    def is_task_class(self, name: str, near: str = "") -> bool:
        """Whether a name is ``celery.Task``, ``app.Task`` or a class derived from one."""
        return any(
            self.is_base_of_tasks(each, path) or each in SINGLETON_CLASSES
            for each, path in self.lineage(name, near)
        )

    def is_base_of_tasks(self, name: str, near: str = "") -> bool:
        """Whether a name is ``celery.Task`` or ``app.Task`` itself."""
        owner, _, last = name.rpartition(".")
        return name in TASK_CLASSES or (last == "Task" and bool(owner) and self.is_app(owner, near))

    def offers(self, module: ModuleFacts) -> frozenset[str]:
        """A module's names for apps, tasks, task classes and Celery's own objects."""
        if module.path not in self._offers:
            tests = (self.is_app, self.makes_app, self.is_task, self.is_task_class, self._has_maker)
            self._offers[module.path] = frozenset(
                name
                for name in module.names
                for full in [self.canonical(f"{module.module}.{name}", module.path)]
                if full.partition(".")[0] in QUEUE_PACKAGES
                or self.is_task_decorator(full, module.path)
                or any(test(full, module.path) for test in tests)
            )
        return self._offers[module.path]

    def _has_maker(self, name: str, near: str) -> bool:
        """Whether a name is a wrapper, or an object with a method that is one."""
        classes = [each for one in self.origins(name, near) if (each := self.bound_in(*one))]
        methods = [each for module, inner in classes for each in module.methods.get(inner, ())]
        return any(
            self.is_wrapper(each, near) or self.is_native_wrapper(each, near)
            for each in (name, *(f"{name}.{method}" for method in methods))
        )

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

    @cached_property
    def default_task_members(self) -> frozenset[str]:
        """What the apps' default task classes define. It includes `UNKNOWN` if one of them, or a
        base, is not in the project."""
        members: set[str] = {UNKNOWN} if self.library_apps else set()
        for module in self.modules.values():
            members |= module.default_members
            for base in module.default_bases:
                members |= self.members(base, module.path)
                if not all(self._is_known_class(*each) for each in self.lineage(base, module.path)):
                    members.add(UNKNOWN)
        return frozenset(members)

    @cached_property
    def wraps_task_calls(self) -> bool:
        """Whether a Celery task class has a ``__call__``, which will become ``run``."""
        return "__call__" in self.default_task_members or any(
            self.is_task_class(full, module.path) and "__call__" in self.members(full, module.path)
            for module in self.modules.values()
            for full in (f"{module.module}.{name}" for name in module.classes)
        )

    def _is_known_class(self, name: str, near: str) -> bool:
        found = self.locate(name, near)
        is_own = found is not None and found[1] in found[0].classes
        is_library = name.startswith(("celery.", "builtins.", "abc.", "typing."))
        return is_own or is_library or self.is_base_of_tasks(name, near)

    # -- configuration ------------------------------------------------------------------------

    def release(self, path: str) -> Release:
        """The Celery release that the code in a file comes from."""
        return release_of(self.release_evidence, path)

    @cached_property
    def configuration(self) -> tuple[ConfigSource, ...]:
        """Every way in which an app of the project gets its settings."""
        return tuple(each for module in self.modules.values() for each in module.configuration)

    @cached_property
    def broker(self) -> str:
        """``redis`` or ``amqp``, if every broker whose URL can be seen is of that kind."""
        schemes = self.broker_schemes - {"memory", "filesystem"}
        kinds = {BROKERS.get(each, "other") for each in schemes}
        return kinds.pop() if len(kinds) == 1 else ""

    @cached_property
    def broker_schemes(self) -> frozenset[str]:
        """The schemes of the broker URLs. Those of tests and CI count if no other file has one."""
        shown = [(path, each) for path, module in self.modules.items() for each in module.brokers]
        deployed = frozenset(each for path, each in shown if not TEST_ENVIRONMENT.search(path))
        return deployed if deployed - {"memory"} else frozenset(each for _, each in shown)

    @cached_property
    def django_settings(self) -> frozenset[str]:
        """The paths of Django's settings modules, including the modules that they import from."""
        named = [
            found
            for module in self.modules.values()
            for name in module.django_settings
            if (found := self.module(name, module.path))
        ]
        return self.with_starred(*named)

    def with_starred(self, *modules: ModuleFacts) -> frozenset[str]:
        """The paths of modules, and of those from which they import every name."""
        found = list(modules)
        for each in found:  # The list grows while it is read.
            starred = (self.module(star, each.path) for star in each.stars)
            found += [one for one in starred if one is not None and one not in found]
        return frozenset(each.path for each in found)
