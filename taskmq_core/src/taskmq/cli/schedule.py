"""Commands about schedules: ``schedule list``, ``show``, ``next``, ``add``, ``remove``, …"""

from __future__ import annotations

import argparse
import datetime
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from taskmq import App, Config, ConfigError
from taskmq.admin.diagnosis import format_duration
from taskmq.admin.masking.redaction import Redaction, load_hook
from taskmq.base.text import counted
from taskmq.client.encrypted_stores import refuse_plaintext
from taskmq.codec.decimal_fields import with_decimal_text
from taskmq.schedule import At, Cron, Every, Rule, Schedule
from taskmq.scheduler import ScheduleInfo, Schedules
from taskmq.scheduler.storage import Entry

from .app_loading import open_app, open_store, program_of
from .exits import CommandFailed, Exit
from .output import Printer
from .values import parse_instant, parse_json, shorten

__all__ = [
    "add_schedule",
    "list_schedules",
    "next_runs",
    "pause_schedules",
    "remove_schedule",
    "resume_schedules",
    "run_schedule",
    "show_schedule",
]

OPTIONS = ("jitter", "misfire", "grace", "most", "overlap")
FORMAT = "%Y-%m-%d %H:%M:%S %Z"


def list_schedules(arguments: argparse.Namespace) -> int:
    """One line for each schedule."""
    app = open_store(arguments)
    printer, now = Printer(timezone=app.config.timezone), app._runtime.clock.now()
    infos = [_with_masked_errors(app, info) for info in Schedules(app).all()]
    if arguments.json:
        printer.json([_document(app, info) for info in infos])
        return Exit.OK
    rows = [
        (
            info.name,
            "" if info.entry is None else info.entry.schedule.task,
            "" if info.entry is None else str(info.entry.schedule.rule),
            "" if info.next_run is None else _in_zone(info.next_run),
            _last(info, now),
            _state(info, printer, now),
        )
        for info in infos
    ]
    printer.table(("NAME", "TASK", "WHEN", "NEXT", "LAST", "STATE"), rows)
    for note in _why_not_running(app, infos):
        printer.line(note)
    if any(info.overdue for info in infos):
        printer.line("  overdue: no scheduler may be running; start taskmq worker or taskmq beat")
    return Exit.OK


def _why_not_running(app: App, infos: list[ScheduleInfo]) -> Iterator[str]:
    """Schedules that are not stored yet, and those whose runs no worker would take."""
    if unstored := {each.name for each in app.schedules} - {info.name for info in infos}:
        yield f"Not stored until a worker or taskmq beat starts: {', '.join(sorted(unstored))}"
    yield from _unserved_queues(app, infos)


def _unserved_queues(app: App, infos: list[ScheduleInfo]) -> Iterator[str]:
    served = {queue for worker in app.workers() for queue in worker.queues}
    for info in infos:
        template = None if info.entry is None else info.entry.template  # none if it is disabled
        if served and template is not None and (queue := template.envelope.queue) not in served:
            yield f"No worker serves the queue {queue!r} of {info.name!r}: add it to --queues"


def show_schedule(arguments: argparse.Namespace) -> int:
    """Show the details of one schedule."""
    app = open_store(arguments)
    info = _with_masked_errors(app, Schedules(app).get(arguments.name))
    printer, now = Printer(timezone=app.config.timezone), app._runtime.clock.now()
    if arguments.json:
        printer.json(_document(app, info))
        return Exit.OK
    printer.heading(info.name)
    printer.facts(_facts(app, info, printer, now))
    if info.journal is not None and info.journal.runs:
        printer.line()
        printer.heading("Last runs")
        rows = [(printer.instant(run.due), run.job_id) for run in info.journal.runs[::-1]]
        printer.table(("DUE", "JOB"), rows)
    return Exit.OK


def next_runs(arguments: argparse.Namespace) -> int:
    """Print the next run times of a schedule or cron expression."""
    count: int = arguments.count
    if arguments.cron is not None:
        if arguments.name is not None:
            raise ConfigError("name a schedule or pass --cron, not both")
        instants = _instants(Cron(arguments.cron, arguments.tz or _default_zone(arguments)), count)
    elif arguments.name is None:
        raise ConfigError("no schedule given: name one, or pass --cron EXPRESSION")
    else:
        instants = Schedules(open_store(arguments)).upcoming(arguments.name, count)
    printer = Printer()
    if arguments.json:
        printer.json([instant.isoformat() for instant in instants])
        return Exit.OK
    for instant in instants:
        in_utc = instant.astimezone(datetime.timezone.utc)
        more = "" if instant.utcoffset() == datetime.timedelta() else f"  ({_in_zone(in_utc)})"
        printer.line(f"{instant.strftime('%a')} {_in_zone(instant)}{more}")
    if not instants:
        printer.line("never")
    return Exit.OK


def add_schedule(arguments: argparse.Namespace) -> int:
    """Store a schedule for one of the app's tasks."""
    app = open_app(arguments)
    made = _schedule(arguments, app)
    refuse_plaintext(app._runtime)
    Schedules(app).add(made, replace=arguments.replace)
    info, printer = Schedules(app).get(made.name), Printer()
    if info.next_run is not None:
        summary = f"next run {_in_zone(info.next_run)}"
    else:
        summary = "due at once" if isinstance(made.rule, At) else "never due"
    printer.line(f"schedule {made.name!r} is stored: {summary}")
    for note in _unserved_queues(app, [info]):
        printer.line(note)
    return Exit.OK


def remove_schedule(arguments: argparse.Namespace) -> int:
    """Remove a schedule that was created with ``schedule add``."""
    Schedules(open_store(arguments)).remove(arguments.name)
    Printer().line(f"schedule {arguments.name!r} was removed")
    return Exit.OK


def pause_schedules(arguments: argparse.Namespace) -> int:
    """Pause schedules."""
    app = open_store(arguments)
    schedules, printer = Schedules(app), Printer()
    for name in arguments.names:
        if schedules.pause(name):
            printer.line(f"schedule {name!r} is paused; to resume: taskmq schedule resume {name}")
            continue
        entry = schedules.get(name).entry
        if entry is not None and entry.paused_at is not None:
            ago = format_duration(app._runtime.clock.now() - entry.paused_at)
            printer.line(f"schedule {name!r} was paused by {entry.paused_by} {ago} ago")
    return Exit.OK


def resume_schedules(arguments: argparse.Namespace) -> int:
    """Resume paused or disabled schedules."""
    schedules, printer = Schedules(open_store(arguments)), Printer()
    for name in arguments.names:
        if not schedules.resume(name):
            raise CommandFailed(f"schedule {name!r} is not paused")
        printer.line(f"schedule {name!r} is resumed")
    return Exit.OK


def run_schedule(arguments: argparse.Namespace) -> int:
    """Enqueue a run now."""
    Printer().line(Schedules(open_store(arguments)).run(arguments.name))
    return Exit.OK


# -- parsing arguments ------------------------------------------------------------------------


def _default_zone(arguments: argparse.Namespace) -> str:
    """An expression can be tried without an app."""
    return (open_store(arguments).config if program_of(arguments) else Config.from_env()).timezone


def _schedule(arguments: argparse.Namespace, app: App) -> Schedule:
    options = parse_json("--options", arguments.options, dict) or {}
    for name in ("queue", "priority"):
        if getattr(arguments, name) is not None:
            options[name] = getattr(arguments, name)
    given = {name: getattr(arguments, name) for name in OPTIONS}
    args = parse_json("--args", arguments.args, list) or []
    kwargs = parse_json("--kwargs", arguments.kwargs, dict) or {}
    if (task := app.tasks.find(arguments.task)) is not None:
        args, kwargs = task._taskmq_spec.from_exact_json(args, kwargs)
    args, kwargs, options = with_decimal_text([args, kwargs, options], ())
    now = app._runtime.clock.now()
    return Schedule(
        name=arguments.name,
        task=arguments.task,
        rule=_rule(arguments, now),
        args=tuple(args),
        kwargs=kwargs,
        options=options,
        start=_instant("--start", arguments.start, now),
        end=_instant("--end", arguments.end, now),
        **{name: value for name, value in given.items() if value is not None},
    )


def _rule(arguments: argparse.Namespace, now: float) -> Rule:
    if arguments.cron is not None:
        return Cron(arguments.cron, arguments.tz)
    if arguments.tz is not None:
        raise ConfigError("--tz requires --cron")
    if arguments.every is not None:
        return Every(arguments.every)
    instant = _instant("--at", arguments.at, now)
    if instant is None:
        raise ConfigError("no run time given: pass --cron EXPRESSION, --every SECONDS or --at WHEN")
    return At(instant)


def _instant(option: str, text: str | None, now: float) -> datetime.datetime | None:
    when = parse_instant(option, text)
    if when is None or isinstance(when, datetime.datetime):
        return when
    return datetime.datetime.fromtimestamp(now + when, datetime.timezone.utc)


def _instants(rule: Rule, count: int) -> list[datetime.datetime]:
    found: list[datetime.datetime] = []
    instant: datetime.datetime | None = datetime.datetime.now(datetime.timezone.utc)
    while len(found) < count and instant is not None:
        instant = rule.next_after(instant)
        if instant is not None:
            found.append(instant)
    return found


# -- formatting -------------------------------------------------------------------------------


def _redaction(app: App, entry: Entry) -> Redaction:
    schedule = entry.schedule
    task = schedule.task if entry.template is None else entry.template.envelope.task
    hook = load_hook(app.config)
    return Redaction.of_call(app._runtime, hook, task, schedule.args, schedule.kwargs)


def _masked_call(app: App, entry: Entry) -> dict[str, Any]:
    redaction = _redaction(app, entry)
    return {
        "args": redaction.argument("args"),
        "kwargs": redaction.argument("kwargs"),
        "options": redaction.details(msgspec.to_builtins(entry.schedule.options)),
    }


def _with_masked_errors(app: App, info: ScheduleInfo) -> ScheduleInfo:
    entry = info.entry
    if entry is None or not entry.disabled:
        return info
    disabled = _redaction(app, entry).text("error", entry.disabled)
    return replace(info, entry=replace(entry, disabled=disabled))


def _in_zone(instant: datetime.datetime) -> str:
    return instant.strftime(FORMAT)


def _last(info: ScheduleInfo, now: float) -> str:
    if info.journal is None or not info.journal.runs:
        return ""
    return f"{format_duration(now - info.journal.runs[-1].due)} ago"


def _state(info: ScheduleInfo, printer: Printer, now: float) -> str:
    entry = info.entry
    if entry is None or info.broken:
        return printer.style("red", f"BROKEN: {shorten(info.broken)}")
    if entry.disabled:
        return printer.style("red", f"DISABLED: {shorten(entry.disabled)}")
    if entry.paused_at is not None:
        ago = format_duration(now - entry.paused_at)
        return printer.style("yellow", f"paused by {entry.paused_by} {ago} ago")
    if info.overdue is not None:
        return printer.style(
            "red", f"OVERDUE for {format_duration(now - info.overdue.timestamp())}"
        )
    return "" if info.next_run is not None else "over"


def _facts(app: App, info: ScheduleInfo, printer: Printer, now: float) -> dict[str, object]:
    entry, journal = info.entry, info.journal
    if entry is None:
        return {"state": _state(info, printer, now)}
    schedule, call = entry.schedule, _masked_call(app, entry)
    author = entry.program or "a program without a name"
    how = f"defined by {author}" if entry.origin == "code" else f"added by {entry.by}"
    return {
        "task": schedule.task,
        "when": str(schedule.rule),
        "next": "" if info.next_run is None else _in_zone(info.next_run),
        "state": _state(info, printer, now),
        "args": _json(call["args"]) if schedule.args else "",
        "kwargs": _json(call["kwargs"]) if schedule.kwargs else "",
        "options": _json(call["options"]) if schedule.options else "",
        "queue": "" if entry.template is None else entry.template.envelope.queue,
        "start": "" if schedule.start is None else _in_zone(schedule.start),
        "end": "" if schedule.end is None else _in_zone(schedule.end),
        "jitter": f"{schedule.jitter:g} s" if schedule.jitter else "",
        "misfire": schedule.misfire,
        "grace": "" if schedule.grace is None else f"{schedule.grace:g} s",
        "overlap": schedule.overlap,
        "left out": "" if not journal or not journal.skipped else counted(journal.skipped, "run"),
        "origin": f"{how}, {printer.instant(entry.at)}",
    }


def _json(value: object) -> str:
    return shorten(msgspec.json.encode(value).decode())


def _document(app: App, info: ScheduleInfo) -> dict[str, Any]:
    entry, journal = info.entry, info.journal
    document: dict[str, Any] = {"name": info.name, "broken": info.broken}
    if entry is not None:
        rule = entry.schedule.rule
        document |= msgspec.to_builtins(msgspec.structs.asdict(entry.schedule))
        document |= {
            **_masked_call(app, entry),
            "rule": {"type": type(rule).__name__.lower(), **msgspec.structs.asdict(rule)},
            "origin": entry.origin,
            "program": entry.program,
            "by": entry.by,
            "at": entry.at,
            "paused_by": entry.paused_by,
            "paused_at": entry.paused_at,
            "disabled": entry.disabled,
        }
    runs = () if journal is None else journal.runs
    document |= {
        "next_run": info.next_run,
        "overdue": info.overdue,
        "runs": [msgspec.structs.asdict(run) for run in runs],
        "skipped": 0 if journal is None else journal.skipped,
    }
    return document
