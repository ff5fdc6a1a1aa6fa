"""``celery -A proj worker``: the command lines that start workers."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

from taskmq_migrate.model import Example, Kind, Page, Safety, Site, Span
from taskmq_migrate.native.flower import DEFAULTS
from taskmq_migrate.native.programs import StillStarts, rewritten
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import TextRule
from taskmq_migrate.rules.tmq040_option_order import RULE as OPTION_ORDER
from taskmq_migrate.shell.commandfiles import in_files
from taskmq_migrate.shell.commands import Command, commands
from taskmq_migrate.shell.shellwords import celery_at, subcommand_at

PROCESS_NAME = re.compile(r"(?<![\w.])celery(?![\w./:-])")
FLOWER_PROGRAM = re.compile(r"(?:^|/|(?:-m|exec|run) )flower --?\w")
HIDDEN_COMMAND = re.compile(r"(?:^|/|(?:-m|exec|run) )celery (?:(?:-A|--app)[ =]?\S+ )?\$")
FINDERS = frozenset({"killall", "pgrep", "pkill"})
LOCAL_ONLY = (
    "unlike Flower, taskmq web serves other hosts only with authentication: pass --basic-auth, or "
    "set TASKMQ_WEB_PASSWORD or FLOWER_BASIC_AUTH"
)


class Programs(TextRule):
    id = "TMQ150"
    title = "celery worker, beat, flower and inspect ping become taskmq commands"
    kinds = OPTION_ORDER.kinds
    words = ("celery", "CELERY_BIN", "flower")
    page = Page(
        why="Native workers are started with the taskmq command. The rule adds --no-scheduler "
        "to a worker without -B. Without -Q, a converted app serves the same queues as before. "
        "The options for gossip, events and prefetching are removed. Flower becomes taskmq web, "
        "with its port, address, prefix and users. Commands behind a file watcher are converted. "
        "Where variables hide options, they stay as they are, and --celery-options makes taskmq "
        "read them as Celery does.",
        risk="The conversion needs --unsafe if the app is not found in this repository. A command "
        "that would fail after the last step holds that step back.",
        examples=(
            Example(
                "Procfile",
                before="web: gunicorn shop.wsgi\n"
                "worker: celery -A shop.app worker -l INFO -P prefork -Q mail,celery -E\n"
                "beat: celery -A shop.app beat --loglevel=info -s /tmp/beat.db\n"
                "flower: celery -A shop.app flower --basic_auth=$USERS --persistent\n"
                "probe: celery -A shop.app inspect ping\n"
                "stats: celery -A shop.app inspect stats\n",
                after="web: gunicorn shop.wsgi\n"
                "worker: taskmq -A shop.app worker --no-scheduler --log-level info -P processes "
                "-Q mail,celery\n"
                "beat: taskmq -A shop.app beat --log-level=info --celery-beat-file /tmp/beat.db\n"
                "flower: taskmq -A shop.app web --flower-defaults --basic-auth=$USERS\n"
                "probe: taskmq -A shop.app ping\n"
                "# TODO(taskmq-migrate TMQ150): celery inspect cannot be converted: use "
                "`taskmq -A APP status`, or `celery inspect ping` for probes\n"
                "stats: celery -A shop.app inspect stats\n",
            ),
            Example(
                "docker-compose.yml",
                before="services:\n  worker:\n    command:\n      - celery\n      - -A\n"
                "      - shop.app\n      - worker\n      - --without-gossip\n      - -c4\n",
                after="services:\n  worker:\n    command:\n      - taskmq\n      - -A\n"
                "      - shop.app\n      - worker\n      - --no-scheduler\n"
                "      - --concurrency=4\n",
            ),
            *in_files(
                OPTION_ORDER.kinds - {Kind.PROCFILE, Kind.YAML},
                "/srv/bin/celery -A shop.app worker -Ofair -l INFO",
                "/srv/bin/taskmq -A shop.app worker --no-scheduler --log-level info",
            ),
            Example(
                "manage.py",
                before='import subprocess\n\nsubprocess.run(["celery", "-A", "shop.app", "worker", '
                '"-B", "-c", str(n)])\n',
                after='import subprocess\n\nsubprocess.run(["taskmq", "-A", "shop.app", "worker", '
                '"-c", str(n)])\n',
            ),
        ),
    )

    def sites(self, file: Document) -> Iterator[Site]:
        for command in commands(file):
            yield from _sites(file, command)


def _sites(file: Document, command: Command) -> Iterator[Site]:
    celery = celery_at(command)
    place = subcommand_at(command, celery) if celery is not None else None
    if celery is None or place is None:
        yield from _remarks(file, command)
        return
    name = command.words[place].value
    span = Span(command.words[celery].span.start, command.words[-1].span.end)
    try:
        made = rewritten(file, command, celery, place)
    except Unclear as problem:
        yield replace(file.mark(span, str(problem)), blocks=not isinstance(problem, StillStarts))
        return
    message = ": ".join(filter(None, (f"celery {name} is converted", made.assumption)))
    safety = Safety.UNSAFE if made.assumption else None
    site = file.convert(span, message, *made.edits, safety=safety)
    yield replace(site, notice=made.notice, blocks=False)  # The celery command starts it too.


def _filters_ps(file: Document, command: Command) -> bool:
    start = command.words[0].span.start
    return re.search(r"\bps\b[^;&]*\| *$", file.text[file.line_start(start) : start]) is not None


def _remarks(file: Document, command: Command) -> Iterator[Site]:
    """The sites of a command that does not run ``celery`` in a form that can be converted."""
    values = [each.value for each in command.words]
    named = [each.span for each in command.words if PROCESS_NAME.search(each.value)]
    entry = next((each for each in command.words if each.value.startswith("celery.__main__")), None)
    if entry is not None and file.kind is not Kind.PYTHON:
        yield file.mark(entry.span, "call taskmq.__main__.main, with taskmq's arguments")
    elif named and (not FINDERS.isdisjoint(values) or _filters_ps(file, command)):
        if not any("taskmq" in each for each in values):
            advice = "a worker's process will be named taskmq: match both, with '(celery|taskmq)'"
            yield file.mark(named[0], advice)
    elif HIDDEN_COMMAND.search(" ".join(values)):
        advice = "a variable hides the command; write out worker or beat, and apply again"
        yield file.mark(command.words[0].span, advice)
    elif FLOWER_PROGRAM.search(" ".join(values)) and "docker" not in values[0]:
        yield file.mark(command.words[0].span, "write `celery -A APP flower`, and run apply again")
    elif DEFAULTS in values and not any(each.startswith("--basic-auth") for each in values):
        yield file.report(command.words[values.index(DEFAULTS)].span, LOCAL_ONLY)


RULE = Programs()
