"""One project's scenarios with their source, and what the real Celery did with each."""

import json
from dataclasses import asdict
from pathlib import Path

from .projects import Project
from .scenario import Scenario

FILE = Path(__file__).with_name("recorded.jsonl")


def load():
    """The project, and Celery's observations by scenario."""
    settings, *lines = map(json.loads, FILE.read_text().splitlines())
    project = Project(settings, [Scenario(**scenario) for scenario, _ in lines])
    return project, {scenario["name"]: observed for scenario, observed in lines}


def save(project, on_celery):
    lines = [project.settings, *([asdict(x), on_celery[x.name]] for x in project.scenarios)]
    FILE.write_text("".join(json.dumps(each) + "\n" for each in lines))
