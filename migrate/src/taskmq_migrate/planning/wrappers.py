"""Plan the tasks that share one of the project's own decorators."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.index.facts import Facts

from .plan import PlannedTask, TaskState
from .survey import Survey

__all__ = ["Group", "groups_of", "with_expansions"]


@dataclass(frozen=True)
class Group:
    """A decorator whose definition is to be converted, and its tasks. They change together."""

    form: DecoratorForm
    tasks: tuple[PlannedTask, ...]
    other_use: str
    """A file that uses the decorator for something else than decorating a function."""

    @property
    def paths(self) -> frozenset[str]:
        return frozenset({self.form.path, *(each.path for each in self.tasks)})

    @property
    def is_ready(self) -> bool:
        is_followed = self.form.keeps_options or not self.other_use
        return is_followed and all(each.state is TaskState.READY for each in self.tasks)

    def waiting(self, has_last_step: bool) -> Iterator[PlannedTask]:
        """The tasks that could be converted alone, with the state that the others impose."""
        name = self.form.name.rpartition(".")[2]
        blocked = [each for each in self.tasks if each.state is TaskState.BLOCKED]
        state = TaskState.BLOCKED
        if self.form.keeps_options and self.is_ready:
            return
        if self.other_use and not self.form.keeps_options:
            reason = f"{self.other_use} uses @{name} in a way that cannot be followed"
        elif blocked:
            reason = f"@{name} is converted with all of its tasks, and some are blocked"
        elif not has_last_step and not self.form.keeps_options:
            reason = f"other projects may use @{name} with Celery's options"
        elif not self.is_ready:
            state, reason = TaskState.WITH_APP, f"a task of @{name} needs the Celery app"
        else:
            return
        for task in self.tasks:
            if task.state not in (TaskState.BLOCKED, state):
                yield replace(task, state=state, reason=reason)


def groups_of(surveys: Sequence[Survey], tasks: Sequence[PlannedTask], facts: Facts) -> list[Group]:
    """One group for each decorator that has tasks and is not written out on them."""
    planned = {(each.path, each.line): each for each in tasks}
    members: dict[str, list[PlannedTask]] = defaultdict(list)
    for survey in surveys:
        for task in survey.definitions:
            members[task.wrapper].append(planned[survey.path, task.line])
    others = {name: survey.path for survey in surveys for name in survey.wrappers_as_values}
    return [
        Group(form, tuple(members[name]), others.get(name, ""))
        for name, form in sorted(facts.forms.items())
        if name in members and not form.is_expanded
    ]


def with_expansions(facts: Facts, groups: Sequence[Group], has_last_step: bool) -> Facts | None:
    """Facts in which each decorator that cannot be converted now is written out if it only adds
    options, and otherwise keeps Celery's options. None if that changes nothing."""
    forms = dict(facts.forms)
    for group in groups:
        form = group.form
        if group.is_ready and has_last_step:
            continue
        if form.expansion is not None:
            forms[form.name] = replace(form, is_expanded=True)
        elif form.can_keep_options:
            forms[form.name] = replace(form, keeps_options=True)
    return None if forms == facts.forms else facts.with_forms(forms.values())
