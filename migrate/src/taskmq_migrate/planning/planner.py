"""Survey the project, decide what can be converted, and convert the selected files."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TypeVar

from taskmq_migrate.answers import ASKS_SERVICES
from taskmq_migrate.engine import Finding, Outcome, open_document, settle
from taskmq_migrate.index.facts import NATIVE_APPS, Facts
from taskmq_migrate.model import Kind, Stage, Status, Target
from taskmq_migrate.native.keptoptions import WITHOUT_APP
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unreadable
from taskmq_migrate.registry import select
from taskmq_migrate.scan.discovery import read
from taskmq_migrate.scan.scanning import Progress, Spread
from taskmq_migrate.text.kinds import is_test_file, kind_of
from taskmq_migrate.text.textcoding import decode

from .decisions import Decisions, decide
from .hints import find_hints
from .notasks import refuse_without_tasks
from .plan import Plan, TaskState
from .survey import Survey, survey
from .trial import Allowed, Trial, try_file
from .wrappers import with_expansions

__all__ = ["Planner", "has_native_app"]

T = TypeVar("T")
R = TypeVar("R")
APP_RULE = "TMQ100"
PRESET_RULE = "TMQ123"
SEVERAL_APPS = (
    "the project creates several Celery apps; keep one, and import it everywhere. Or name "
    f"the folder of each separate service {ASKS_SERVICES}"
)
LIBRARY_APP = (
    "this app does not come from a Celery(...) call of the project, so its class and settings "
    "cannot be converted; create it with Celery(...), and move what the library adds to task_cls="
)
MAX_MARKED = 10
"""With more places in the way of the last step, only the plan lists them. That code runs as it is,
and most such projects keep their Celery app."""


def has_native_app(facts: Facts) -> bool:
    """Whether the last step has been taken: the project creates a `taskmq.App`, and no other."""
    made = [
        (module.path, maker)
        for module in facts.modules.values()
        for makers in (*module.results.values(), *module.factories.values())
        for maker in makers
    ]
    classes = {"taskmq.App", *NATIVE_APPS}
    is_native = any(facts.derives_from(maker, classes, path) for path, maker in made)
    others = [path for path, maker in made if facts.makes_app(maker, path)]
    # Flask's extensions["celery"] looks like a Celery app even after the last import has gone.
    importers = [
        module.path
        for module in facts.modules.values()
        if any(each.partition(".")[0] == "celery" for each in module.imports)
    ]
    is_alone = all(map(is_test_file, others)) or all(map(is_test_file, importers))
    return is_native and is_alone and not facts.library_apps


@dataclass(frozen=True)
class Planner:
    """One run. ``rules`` are the ids of its rules."""

    root: Path
    facts: Facts
    rules: tuple[str, ...]
    unsafe: bool
    spread: Spread
    progress: Progress

    def convert(
        self,
        files: Sequence[tuple[str, Kind]],
        other: Sequence[str],
        selected: set[str],
        inexact: Sequence[Finding],
    ) -> tuple[Plan, list[tuple[bytes, Outcome]]]:
        """The plan, and each affected file's content and outcome.

        ``files`` are those that rules may apply to, ``other`` the remaining Python files.
        ``inexact`` are the uses that hold the last step back and that no rule sees.
        """
        python = [name for name, kind in files if kind is Kind.PYTHON]
        hints = find_hints(self.root, [*python, *other], self.facts.task_aliases)
        planner = replace(self, facts=self.facts.with_mocks(frozenset(hints.mocks)))
        while True:
            work = partial(_survey, self.root, planner.facts, frozenset(self.rules), self.unsafe)
            surveys = self._map("planning", work, python)
            decisions = decide(surveys, hints, planner.facts)
            has_last_step = any(each.has_project_app for each in surveys)
            expanded = with_expansions(planner.facts, decisions.groups, has_last_step)
            if expanded is None:
                break
            planner = replace(planner, facts=expanded)
        if not decisions.tasks:
            refuse_without_tasks(self.root, self.facts, python)
        decisions.blockers += inexact if has_last_step else ()
        # The last step leaves a task whose marker is ignored, and so its callers.
        blocked = [each.name for each in decisions.tasks if each.state is TaskState.BLOCKED]
        kept = {
            (name.rpartition(".")[2], member)
            for name in blocked
            for member in ("apply_async", "s", "si")
        }
        kept |= {(name.rpartition(".")[2], WITHOUT_APP) for name in decisions.without_app}
        planner = replace(planner, facts=planner.facts.with_mocks(frozenset(hints.mocks | kept)))
        return planner._convert(files, _with_groups(selected, decisions), surveys, decisions)

    def _convert(
        self,
        files: Sequence[tuple[str, Kind]],
        selected: set[str],
        surveys: Sequence[Survey],
        decisions: Decisions,
    ) -> tuple[Plan, list[tuple[bytes, Outcome]]]:
        started = {
            found[0].path for each in self.facts.started if (found := self.facts.bound_in(*each))
        }
        production = [each for each in surveys if each.path not in decisions.tests]
        homes = [each for each in production if each.has_project_app]
        home = max(
            homes,
            key=lambda each: (bool(each.apps), each.path in started, each.has_global_app),
            default=None,
        )
        app = None if home is None else home.path
        known = [*decisions.blockers, *(_app_blockers(production) if home else ())]
        allowed = self._allowed(decisions, selected)
        waiting = [
            each
            for each in decisions.tasks
            if each.state is TaskState.READY and each.path not in selected
        ]
        is_due = app in selected and not waiting

        kinds = {each.path: kind for each in known if (kind := kind_of(each.path))} | dict(files)
        wanted = {name: kind for name, kind in kinds.items() if is_due or name in selected}
        trials = self._try(wanted, known, allowed)
        failed = {name for name, trial in trials.items() if trial.partial.error}
        narrower = self._allowed(decisions, selected - _with_groups(failed, decisions))
        if narrower.tasks != allowed.tasks:  # Those tasks stay, so their callers must stay too.
            allowed = narrower
            again = {name: kind for name, kind in wanted.items() if name not in failed}
            trials |= self._try(again, known, allowed)
        left = {each for trial in trials.values() for each in trial.blockers}
        blockers = sorted(left | {each for each in known if each.path not in kinds})
        if is_due and (skipped := self._skipped_rules()):
            why = f"the last step needs every rule; remove {skipped[0]} from the skipped ones"
            blockers.append(Finding(app or "", 1, 1, skipped[0], why, Status.REPORTED))
        finished = is_due and not blockers

        plan = Plan(
            tasks=tuple(sorted(decisions.tasks)),
            steps=_steps(trials, decisions, surveys),
            app=app,
            last_step=tuple(name for name, trial in trials.items() if trial.changes_in_last_step),
            blockers=tuple(blockers),
            finished=finished,
            todo=tuple(sorted({each for trial in trials.values() for each in trial.todo})),
        )
        if finished:
            done = [(each.before, each.final) for each in trials.values()]
            return plan, [each for each in done if each[1].path in selected or each[1].after]
        is_near = len({(each.path, each.line) for each in blockers}) <= MAX_MARKED
        return plan, [
            (each.before, each.partial if is_due and is_near else each.quiet)
            for name, each in trials.items()
            if name in selected
        ]

    def _allowed(self, decisions: Decisions, selected: set[str]) -> Allowed:
        tasks = {
            each.name
            for each in decisions.tasks
            if each.state is TaskState.READY and each.path in selected
        }
        tasks |= {
            each.form.name
            for each in decisions.groups
            if any(one.name in tasks for one in each.tasks)
        }
        native = {each.name for each in decisions.tasks if each.state is TaskState.NATIVE}
        return Allowed(
            rules=frozenset(self.rules),
            unsafe=self.unsafe,
            paths=frozenset(selected),
            tasks=frozenset(tasks),
            calls=frozenset((tasks | native) - decisions.kept_calls),
        )

    def _skipped_rules(self) -> list[str]:
        """Without these, the trial would miss some remaining uses."""
        ids = [each.id for each in select(Target.NATIVE) if each.stage_of()]
        return [each for each in ids if each not in self.rules]

    def _try(
        self, kinds: dict[str, Kind], known: Sequence[Finding], allowed: Allowed
    ) -> dict[str, Trial]:
        by_path: dict[str, list[Finding]] = defaultdict(list)
        for each in known:
            if each.rule in self.rules:
                by_path[each.path].append(each)
        items = [(name, kind, by_path[name]) for name, kind in sorted(kinds.items())]
        trials = self._map("rewriting", partial(try_file, self.root, self.facts, allowed), items)
        return {item[0]: trial for item, trial in zip(items, trials, strict=True)}

    def _map(self, what: str, work: Callable[[T], R], items: Sequence[T]) -> list[R]:
        results = []
        for number, result in enumerate(self.spread(work, items), 1):
            self.progress(what, number, len(items))
            results.append(result)
        return results


def _with_groups(selected: set[str], decisions: Decisions) -> set[str]:
    """Selecting one file of a project's decorator selects its definition and all of its tasks."""
    ready = {each.name for each in decisions.tasks if each.state is TaskState.READY}
    groups = [each.paths for each in decisions.groups if each.tasks[0].name in ready]
    while more := {path for each in groups if each & selected for path in each} - selected:
        selected = selected | more
    return selected


def _app_blockers(surveys: Sequence[Survey]) -> list[Finding]:
    homes = [each for each in surveys if each.has_project_app]
    apps = [(each.path, line, SEVERAL_APPS) for each in homes for line in each.apps]
    places = [(each.path, line, LIBRARY_APP) for each in surveys for line in each.library_apps]
    places += apps if len(apps) > 1 else []
    return [Finding(path, line, 1, APP_RULE, why, Status.MARKED) for path, line, why in places]


def _survey(
    root: Path,
    facts: Facts,
    selected: frozenset[str],
    unsafe: bool,
    path: str,
) -> Survey:
    """After the rules that update old Celery code, which may turn a function into a task, and
    after the options of the project's own decorators are written out."""
    rules = [each for each in select(Target.NATIVE) if Kind.PYTHON in each.kinds]
    updates = [each for each in rules if each.stage_of() is Stage.ANY and each.id in selected]
    expands = [each for each in rules if each.id == PRESET_RULE and each.id in selected]
    try:
        text, _ = decode(read(root / path), Kind.PYTHON)
        updates = [each for each in updates if any(word in text for word in each.words)]
        original = open_document(path, Kind.PYTHON, text, facts)
        file = settle(original, [*updates, *expands], unsafe, lambda *_: True).file
        if not isinstance(file, PythonFile):
            return Survey(path)
        file.keep_syntax()
        for_tasks = [each for each in rules if each.stage_of() is Stage.TASK]
        return survey(file, for_tasks, selected, unsafe).by_lines_of(original, file)
    except Unreadable:  # The trial reports it.
        return Survey(path)


def _steps(
    trials: dict[str, Trial], decisions: Decisions, surveys: Sequence[Survey]
) -> tuple[str, ...]:
    """The files with something to convert now, each after the files whose tasks it calls."""
    changing = {
        name
        for name, trial in trials.items()
        if any(each.status is Status.CONVERTED for each in trial.partial.findings)
    }
    homes = {each.name: each.path for each in decisions.tasks if each.state is TaskState.READY}
    needs = {each.path: sorted({homes.get(use.task, "") for use in each.uses}) for each in surveys}
    order: dict[str, None] = {}
    with_tasks = set(homes.values())
    for start in sorted(changing, key=lambda name: (name not in with_tasks, name)):
        stack, seen = [start], {start}
        while stack:
            needed = needs.get(stack[-1], ())
            first = next((each for each in needed if each not in seen and each not in order), None)
            if first is None:
                order[stack.pop()] = None
            else:
                seen.add(first)
                stack.append(first)
    return tuple(name for name in order if name in changing)
