"""Report an app that lacks ``taskmq_replaces``, if TMQ035 cannot know its value."""

from __future__ import annotations

from collections.abc import Iterator

from taskmq_migrate.analysis.releasesetting import (
    SETTING,
    apps_in,
    assigned_to,
    home_of_app,
    is_set_for,
)
from taskmq_migrate.index.releases import Source
from taskmq_migrate.model import Example, Page, Safety, Site
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule


class UnknownRelease(PythonRule):
    id = "TMQ036"
    title = "an app whose Celery release is unknown is reported"
    safety = Safety.REPORT_ONLY
    words = ("Celery", "config_from_object", "current_app")
    page = Page(
        why="Without taskmq_replaces, an app behaves as on Celery 5.6. The release is "
        "unknown if nothing pins it, if a range allows both 5.6 and 5.7, or if the project "
        "already requires taskmq. `celery --version` in the deployment prints it.",
        risk="Nothing is changed. A project that runs on taskmq 0.5 or earlier keeps its "
        'behaviour with "5.7".',
        examples=(
            Example(
                "app.py",
                before='from celery import Celery\n\napp = Celery("shop")\n',
                others={"requirements.txt": "celery>=5.3\n"},
                reports=1,
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        facts = file.facts
        release = facts.release(file.path)
        is_written = release.series and not release.is_on_taskmq
        is_in_environment = any(
            each.source is Source.VARIABLE and file.path.startswith(each.folder)
            for each in facts.release_evidence
        )
        if is_written or is_in_environment or facts.is_sample(file.path) or is_set_for(file):
            return
        for app in apps_in(file):
            conf = f"{assigned_to(file, app) or 'app'}.conf.{SETTING}"
            path, name = home_of_app(file, app) or (file.path, conf)
            advice = f'add {name} = "5.6" to {path}, with the Celery release that you run'
            if release.is_on_taskmq:
                advice = (
                    f'add {name} = "5.7" to {path} to keep what it did on taskmq 0.5, or name '
                    "the Celery release that it ran on"
                )
            why = "this app lacks the setting" if release.series else release.why
            yield file.report_at(app, f"{SETTING} is not written, because {why}: {advice}")


RULE = UnknownRelease()
