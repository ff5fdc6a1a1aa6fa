"""A whole run: find the files, gather the facts, and rewrite."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from .answers import ACCEPTABLE, Answers
from .engine import Finding, Outcome, rewrite, unmark
from .index.facts import APP_OPTION, Facts, ModuleFacts
from .model import Kind, Stage, Status, Target
from .planning.differences import differences_for
from .planning.hints import find_hints
from .planning.inexact import features_of, inexact_uses
from .planning.plan import Plan
from .planning.planner import Planner, has_native_app
from .problems import NoTasks, Refused
from .registry import find_rule, select
from .rule import AnyRule
from .scan.discovery import Filter, find_files, read, read_text
from .scan.exports import broken_imports
from .scan.gather import gather_text
from .scan.linelength import line_lengths
from .scan.pinned import release_evidence
from .scan.related import module_index
from .scan.scanning import Progress, decorator_forms, gather_facts, process_pool, silent

__all__ = ["Change", "Result", "Run", "run"]

CLOUD_BROKERS = {
    "azureservicebus": "Azure Service Bus",
    "azurestoragequeues": "Azure Storage Queues",
    "gcpubsub": "Google Pub/Sub",
    "sqs": "SQS",
}
STAYS_ON_CELERY = (
    "This project uses {0}, so it stays on taskmq's celery package: the engine alone cannot send "
    "jobs through {0}. Its tasks can still become native. The last step needs Redis, PostgreSQL, "
    "SQLite or RabbitMQ as the broker."
)


@dataclass(frozen=True)
class Run:
    """The options of a run. Paths are relative to ``root``."""

    root: Path
    paths: tuple[Path, ...]
    rules: tuple[AnyRule, ...]
    unsafe: bool = False
    exclude: tuple[str, ...] = ()
    jobs: int = 1
    clean_markers: bool = False
    planned: bool = True
    """Convert to the native API only what keeps the project working. Without it every rule is
    applied wherever it matches."""
    app: str = ""
    """The app, as ``celery -A`` names it."""
    answers: Answers = field(default_factory=Answers)

    @property
    def needs_plan(self) -> bool:
        """Whether the whole project has to be read, whichever files are to be changed."""
        is_native = any(each.stage_of() > Stage.ANY and not each.doctor for each in self.rules)
        return self.planned and is_native and not self.clean_markers


@dataclass(frozen=True)
class Change:
    """A file that changes."""

    path: str
    before: bytes
    after: bytes


@dataclass
class Result:
    """The outcome of a run, by file and by site."""

    seen: int = 0
    outcomes: list[Outcome] = field(default_factory=list)
    changes: list[Change] = field(default_factory=list)
    plan: Plan | None = None
    """For the native target, while the project has no native app. With several services, it is
    the plan of one that is furthest behind."""
    facts: Facts = field(default_factory=Facts)
    services: dict[str, Result] = field(default_factory=dict)
    """The result of each separate service, by its folder."""

    @property
    def plans(self) -> list[Plan]:
        """The plan of each service that has no native app yet."""
        return [each.plan for each in self.services.values() or [self] if each.plan is not None]

    @property
    def findings(self) -> list[Finding]:
        return [each for outcome in self.outcomes for each in outcome.findings]

    @property
    def failed(self) -> list[Outcome]:
        return [each for each in self.outcomes if each.error]

    def count(self, status: Status) -> int:
        return sum(each.status is status for each in self.findings)


@dataclass
class _Files:
    """The files that rules may apply to, and the other Python files."""

    relevant: list[tuple[str, Kind]] = field(default_factory=list)
    other: list[str] = field(default_factory=list)
    text_facts: list[ModuleFacts] = field(default_factory=list)
    """The facts of the files that are not Python."""


def run(plan: Run, progress: Progress = silent) -> Result:
    """Look at every file and say what would change. Nothing is written; raises `Refused`."""
    chosen = set(find_files(plan.root, plan.paths, plan.exclude))
    names = sorted(chosen)
    if plan.paths != (plan.root,):
        names = sorted({*chosen, *find_files(plan.root, (plan.root,), plan.exclude)})
    is_split = plan.needs_plan and plan.answers.services
    return (_run_services if is_split else _run)(plan, names, chosen, progress)


def _run_services(plan: Run, names: list[str], chosen: set[str], progress: Progress) -> Result:
    """Convert each service alone. The code outside them is one more if it has an app. The other
    files are shared, and leave Celery when all services have."""
    folders = [f"{Path(each).as_posix()}/" for each in plan.answers.services]
    parts = {each: [name for name in names if name.startswith(each)] for each in folders}
    for folder, files in parts.items():
        if not files or any(folder.startswith(each) for each in parts.keys() - {folder}):
            raise Refused(f"service {folder}: name a folder below this one, outside other services")
    rest = [name for name in names if not name.startswith(tuple(folders))]
    shared = [name for name in rest if not name.endswith(".py")]
    services = {
        folder: _run(replace(plan, app=""), files, chosen, progress, shared)
        for folder, files in parts.items()
    }
    with suppress(NoTasks):
        own = _run(plan, sorted({*rest} - {*shared}), chosen, progress, shared)
        services |= {"./": own} if own.plan is None or own.plan.app else {}
    plans = Result(services=services).plans
    is_done = all(each.finished for each in plans)
    left = chosen.intersection(shared if "./" in services else rest)
    result = _run(replace(plan, planned=not is_done), names, left, progress)
    for each in services.values():
        result.seen += each.seen
        result.outcomes = sorted([*result.outcomes, *each.outcomes], key=lambda one: one.path)
        result.changes = sorted([*result.changes, *each.changes], key=lambda one: one.path)
    return replace(
        result, plan=min(plans, key=lambda p: p.finished, default=None), services=services
    )


def _run(
    plan: Run, project: list[str], chosen: set[str], progress: Progress, around: Sequence[str] = ()
) -> Result:
    """``around`` are files outside the ``project`` that may show its broker, pins and style."""
    result = Result()
    names = [each for each in project if plan.needs_plan or each in chosen or plan.answers.services]
    files = _sort_out(plan, names, chosen, result, progress)
    python = [name for name, kind in files.relevant if kind is Kind.PYTHON]
    with process_pool(plan.jobs, len(files.relevant)) as spread:
        facts, sources = Facts(), dict[str, str]()
        if not plan.clean_markers:
            named = (
                [ModuleFacts(APP_OPTION, "<text>", started_apps=(plan.app,))] if plan.app else []
            )
            texts = [*files.text_facts, *named]
            facts, more = gather_facts(plan.root, python, files.other, texts, spread, progress)
            if plan.app and (plan.needs_plan or plan.paths == (plan.root,)):
                _check_app(plan.app, facts)
            everything = [*project, *around]
            outside = _sort_out(plan, list(around), set(), result, progress).text_facts
            if plan.needs_plan and not has_native_app(facts):
                sources = {name: read_text(plan.root / name) for name in everything}
            facts = Facts(
                [*facts.modules.values(), *(replace(each, started_apps=()) for each in outside)],
                skips_tests=plan.needs_plan,
                other_packages=module_index(plan.root, files.other).own_packages,
                release_evidence=release_evidence(plan.root, everything),
                selected=frozenset(chosen),
                answers=plan.answers,
                line_lengths=line_lengths(plan.root, everything),
                features=features_of(sources),
            )
            files.relevant += [(name, Kind.PYTHON) for name in more]
            facts = facts.with_forms(decorator_forms(plan.root, facts))
        result.facts = facts
        files.relevant.sort()
        ids = tuple(each.id for each in plan.rules)
        if plan.needs_plan and not has_native_app(facts):
            planner = Planner(plan.root, facts, ids, plan.unsafe, spread, progress)
            inexact = list(inexact_uses(sources, facts.features, plan.answers))
            planned, done = planner.convert(files.relevant, files.other, chosen, inexact)
            differences = differences_for(read(plan.root / name) for name, _ in files.relevant)
            differences += tuple(ACCEPTABLE[each] for each in sorted({*plan.answers.accept}))
            result.plan = replace(planned, differences=differences, notice=_notice(facts, planned))
        else:
            if plan.needs_plan:  # After the last step, mocked calls still have to stay.
                hints = find_hints(plan.root, [*python, *files.other], facts.task_aliases)
                facts = facts.with_mocks(frozenset(hints.mocks))
            work = partial(_rewrite, plan.root, facts, ids, plan.unsafe, plan.clean_markers)
            wanted, done = [each for each in files.relevant if each[0] in chosen], []
            for number, each in enumerate(spread(work, wanted), 1):
                progress("rewriting", number, len(wanted))
                done.append(each)
    changed = {each.path: each.after for _, each in done if each.after is not None}
    if broken := broken_imports(plan.root, [*python, *files.other], changed):
        # The other changes may depend on those of these files.
        done = [(b"", Outcome(path, error=error)) for path, error in broken.items()]
        result.plan = result.plan and _held_back(result.plan, broken)
    for before, outcome in done:
        result.seen += outcome.path not in chosen  # Converted with the app.
        result.outcomes.append(outcome)
        if outcome.after is not None:
            result.changes.append(Change(outcome.path, before, outcome.after))
    result.outcomes.sort(key=lambda each: each.path)
    result.changes.sort(key=lambda each: each.path)
    return result


def _notice(facts: Facts, plan: Plan) -> str:
    used = [name for scheme, name in CLOUD_BROKERS.items() if scheme in facts.broker_schemes]
    return STAYS_ON_CELERY.format(used[0]) if used and not plan.finished else ""


def _held_back(plan: Plan, errors: dict[str, str]) -> Plan:
    more = [Finding(path, 1, 1, "TMQ190", error, Status.REPORTED) for path, error in errors.items()]
    return replace(plan, finished=False, blockers=(*plan.blockers, *more))


def _check_app(spec: str, facts: Facts) -> None:
    """Raises `NoTasks` if ``--app`` names nothing that the project defines or imports."""
    package = spec.replace(":", ".").partition(".")[0]
    imports = (name for module in facts.modules.values() for name in module.imports)
    is_library = facts.module(package) is None and not facts.is_own_package(package)
    if is_library and any(name.partition(".")[0] == package for name in imports):
        return
    if facts.app_path(spec) is None and not has_native_app(facts):
        raise NoTasks(
            f"--app {spec}: the project has no such app. Write it as for `celery -A`, such as "
            "shop.celery:app, and check that neither --exclude nor .gitignore hides its module"
        )


def _sort_out(
    plan: Run, names: list[str], selected: set[str], result: Result, progress: Progress
) -> _Files:
    files = _Files()
    words = Filter(select(Target.NATIVE) if plan.needs_plan else plan.rules)
    for number, name in enumerate(names, 1):
        progress("reading", number, len(names))
        try:
            kind, raw = words.candidate(plan.root, name)
        except OSError as error:
            if name in selected:
                result.outcomes.append(Outcome(name, error=f"cannot be read: {error.strerror}"))
            continue
        if kind is None:
            continue
        result.seen += name in selected
        if kind is not Kind.PYTHON and (shown := gather_text(name, raw.decode(errors="replace"))):
            files.text_facts.append(shown)
        if (b"taskmq-migrate TMQ" in raw) if plan.clean_markers else words.wants(kind, raw):
            files.relevant.append((name, kind))
        elif kind is Kind.PYTHON:
            files.other.append(name)
    return files


def _rewrite(
    root: Path,
    facts: Facts,
    ids: tuple[str, ...],
    unsafe: bool,
    clean_markers: bool,
    item: tuple[str, Kind],
) -> tuple[bytes, Outcome]:
    name, kind = item
    try:
        raw = (root / name).read_bytes()
    except OSError as error:
        return b"", Outcome(name, error=f"cannot be read: {error.strerror}")
    if clean_markers:
        return raw, unmark(name, kind, raw)
    rules = [find_rule(each) for each in ids]
    return raw, rewrite(name, kind, raw, facts, rules, unsafe)
