"""Write a project of scenarios, and run it on Celery or at one end of the conversion."""

import json
import sys
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from random import Random

from tests import services
from tests.last_step.deployment import Broken, HeldBack, Site
from tests.last_step.situation import Situation
from tests.launcher import run_command

from .canvas_scenarios import canvas_scenario, small_canvases
from .scenario import Scenario
from .task_scenarios import task_scenario

HERE = Path(__file__).parent
APP_BASE = """
from celery import Task


class AppTask(Task):
    def on_failure(self, exc, task_id, args, kwargs, einfo):
        note("worker", ["on_failure of the app", args])


app.Task = AppTask
"""
SETTINGS = ("", "", "app.conf.task_track_started = True\n", f"from journal import note\n{APP_BASE}")
WORKER = "-c 1 -n gpu@%h"


@dataclass(frozen=True)
class Project:
    settings: str
    """The end of ``main.py``."""
    scenarios: list[Scenario]


def generated_project(seed, size):
    """A quarter of the scenarios are canvases."""
    random = Random(seed)
    canvases = small_canvases(size // 4, seed)
    scenarios = [task_scenario(f"{seed}_{n}", random) for n in range(size - len(canvases))]
    for canvas in canvases:
        scenarios.append(canvas_scenario(f"{seed}_{len(scenarios)}", canvas, random))
    return Project(SETTINGS[seed % len(SETTINGS)], scenarios)


def on_celery(project, folder):
    """Each scenario's observations, by name. Raises `Broken`, as do the two other runs."""
    with _site(project, folder) as site:
        return _observations(site, project.scenarios, {})


def with_native_tasks(project, folder, theirs):
    """The app's file is not given to the codemod, so the app stays a Celery app."""
    with _site(project, folder) as site:
        site.convert("steps.py", *(name for each in project.scenarios for name in each.files))
        assert "Celery(" in (site.root / "main.py").read_text(), "the app was converted"
        return _observations(site, project.scenarios, theirs)


def after_the_last_step(project, folder, theirs):
    """Has no observations of the scenarios that hold the last step back."""
    with _site(project, folder) as site:
        scenarios = project.scenarios
        while blocking := _blocking_files(site):
            held = [each for each in scenarios if blocking & each.files.keys()]
            if not held:
                return {}
            for name in (name for each in held for name in each.files):
                (site.root / name).unlink()
            scenarios = [each for each in scenarios if each not in held]
            _write_imports(site, scenarios)
        try:
            site.switch()
        except HeldBack as marker:
            raise Broken(f"plan promised the last step, but apply marked {marker}") from None
        return _observations(site, scenarios, theirs)


@contextmanager
def _site(project, folder):
    folder.mkdir(parents=True)
    situation = Situation("generated", dict, "", project.settings, WORKER)
    with services.Redis({}) as redis:
        site = Site(situation, folder, redis, converts=True)
        files = {f"{name}.py": (HERE / f"{name}.txt").read_text() for name in ("probe", "steps")}
        for each in project.scenarios:
            files |= each.files
        for name, text in files.items():
            (site.root / name).write_text(text)
        _write_imports(site, project.scenarios)
        try:
            yield site
        finally:
            site.close()


def _write_imports(site, scenarios):
    """The worker and the client both import ``jobs``."""
    lines = [f"import caller_{each.name}\n" for each in scenarios]
    (site.root / "jobs.py").write_text("".join(lines) + "from probe import observe\n")


def _blocking_files(site):
    command = [sys.executable, "-m", "taskmq_migrate", "plan", "--json", "--jobs", "1"]
    plan = json.loads(run_command(command, cwd=site.root).stdout)
    with (site.folder / "blockers.log").open("a") as log:
        log.writelines("{path}:{line}: {rule} {message}\n".format(**x) for x in plan["blockers"])
    return {each["path"] for each in plan["blockers"]}


def _observations(site, scenarios, theirs):
    """``theirs`` has Celery's observations, whose events each scenario waits for."""
    site.start()
    events = Counter({name: len(observed["worker"]) for name, observed in theirs.items()})
    return {each.name: site.call("observe", each.name, events[each.name]) for each in scenarios}
