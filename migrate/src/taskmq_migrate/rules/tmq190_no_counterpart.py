"""Mark what is left of Celery, kombu, billiard and the packages built on them."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.model import Example, Kind, Page, Safety, Site
from taskmq_migrate.native.annotations import annotation_type, is_annotation
from taskmq_migrate.native.djangoapps import is_installed_app, is_label
from taskmq_migrate.native.flows import call_with
from taskmq_migrate.native.handlers import SIGNALS
from taskmq_migrate.native.settings import REDBEAT_NOTICE, REFUSED
from taskmq_migrate.native.settingvalues import given_settings
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import TextRule

# Modules and names of Celery's that other rules convert or mark where they are used.
ELSEWHERE = (
    "celery.Celery",
    "celery.Task",
    "celery._state.current_app",
    "celery.app.Celery",
    "celery.app.base.Celery",
    "celery.canvas.",
    "celery.chain",
    "celery.chord",
    "celery.current_app",
    "celery.current_task",
    "celery.exceptions.",
    "celery.group",
    "celery.result.AsyncResult",
    "celery.schedules.",
    "celery.shared_task",
    "celery.task",
    "celery.utils.log.get_task_logger",
    "kombu.exceptions.OperationalError",
)
# Exceptions for which TMQ114 has no replacement.
LEFT = frozenset(
    {
        "celery.exceptions.Ignore",
        "celery.exceptions.Retry",
    }
)
REMOVED_IF_UNUSED = ("celery.chain", "celery.chord", "celery.group", "celery.canvas.")
"""TMQ131 removes these imports."""
PACKAGES = (
    r"(?:django|flask|pytest)[-_]celery[-_\w]*|djcelery\w*|flower|redbeat|celery[-_](?:batches|"
    r"haystack|once|progress|prometheus[-_]exporter|redbeat|singleton|sqlalchemy[-_]scheduler)"
)
FOREIGN = re.compile(
    rf"(?:celery|kombu|billiard|{PACKAGES})(?:[.:][\w.:]+)?"
    r"|[\w.]+\.(?:contrib|instrumentation|integrations)\.celery[\w.]*"
    r"|django_structlog\.(?:celery[\w.]*|middlewares\.CeleryMiddleware)"
)
ONLY_TASKS = re.compile(r"d(?:jango[-_]|j)celery[-_]email\b[\w.]*|health_check\.contrib\.celery")
"""Libraries that only define shared tasks. A converted app runs those as Celery messages."""
REPLACED = {"celery-redbeat": REDBEAT_NOTICE, "celery-singleton": "unique jobs replace it"}
"""These stay in the requirements, because they may be what installs the Redis client."""
NOT_CODE = re.compile(
    r"celery|flower|.*:"
    r"|.*\.(?:conf|db|ini|json|log|pid|py|service|sh|txt|ya?ml)"
)
"""Programs, key prefixes and files."""
LOOKS_LIKE_CODE = re.compile(r".*(?:[.:][A-Z][a-z]\w*|\..*:\w+|\.contrib\..*)")
"""A class, an entry point or a plugin, unlike the name of a metric or of a task."""
HARMLESS = ("celery.app.log.TaskFormatter", "celery.contrib.pytest")
IMPORTS_TEXT = re.compile(r"include|patch|setattr|_*import\w*|resolve_name|symbol_by_name")
OWN_LIBRARY = re.compile(
    r"kombu(?!\.(?:common\.Broadcast|compression|exceptions\.(?:En|De)code|serialization|transport"
    r"|utils\.json))\b.*|billiard(?!\.(?:einfo|exceptions|(?:process\.)?current_process))\b.*"
)
"""The parts of these libraries that work the same without Celery."""
HELPERS = re.compile(
    r"celery\.uuid|celery\.utils(?!.*\.(?:abstract|base_logger|current_process\w*|get_logger"
    r"|get_task_logger|task_logger|worker_direct)\b)(?:[.:].*)?"
)
"""The functions that need no Celery app. The ``celery`` package has them after the last step."""
QUEUE_LENGTH = re.compile(r"\.(?:message_count|qsize|queue_declare|llen|_size)\b")
REQUIREMENT = re.compile(rf"""(?i)(?:^\s*|["'])({PACKAGES})(?=\s*(?:$|[\[=<>~!;@#"']))""")
NO_DJANGO_APP = "celery has no models or commands; remove it from the installed apps"
HOOK = "a taskmq.hooks.WorkerHook, added with app.engine.add_hook(...)"
MIDDLEWARE = "app.engine.add_middleware(), which sees only converted tasks"
TASK_SIGNAL = (
    f"connect only handlers that TMQ181 converts, or pass a taskmq.Middleware to {MIDDLEWARE}"
)
STEP = "move this code to handlers of worker_ready and worker_shutdown, which are converted"
GROUP = "use group(task.s(item) for item in items), which is converted"
BY_NAME = "import the task, or use app.send_task(name, ...)"
TESTING = "use the project's app, with task_always_eager"
HINTS = (
    ("celery.exceptions.Ignore", "return from the task, or raise taskmq.errors.RejectJob"),
    (
        "celery.exceptions.Retry",
        "raise self.retry(...), or taskmq.current_task().retry(...) in a converted task",
    ),
    *((f"celery.signals.{name}", TASK_SIGNAL) for name in SIGNALS),
    ("celery.signals.task_received", f"use on_deliveries of {HOOK}"),
    ("celery.signals.task_revoked", "move this code to the callers of revoke"),
    ("celery.signals.task_sent", "use after_task_publish, which is converted"),
    ("celery.signals", f"use {HOOK}"),
    ("celery.canvas.", "call chain, group or chord directly, which is converted"),
    ("celery.chunks", GROUP),
    ("celery.xmap", GROUP),
    ("celery.xstarmap", GROUP),
    ("celery.signature", BY_NAME),
    ("celery.subtask", BY_NAME),
    ("celery.contrib.abortable", "let the task check a flag in your database or cache instead"),
    ("celery.contrib.pytest", TESTING),
    ("celery.contrib.testing", TESTING),
    ("celery.app.control", "use app.control, which is converted"),
    (
        "celery.events",
        "use handlers of task_prerun, task_success and task_failure, which are converted",
    ),
    ("celery.bootsteps", STEP),
    ("celery.worker", STEP),
    ("celery.beat", "define the schedules in beat_schedule"),
    ("celery.backends", "read results with app.AsyncResult(id)"),
    ("sentry_sdk.integrations.celery", "use only CeleryIntegration, which is converted"),
    ("django_structlog.celery", "bind variables in a handler of task_prerun instead"),
    (
        "django_structlog",
        f"remove it, and pass taskmq.integrations.structlog.StructlogContext() to {MIDDLEWARE}",
    ),
    ("billiard", "use multiprocessing"),
    ("django_celery_beat", "only its models and admin have counterparts (TMQ185)"),
    ("django_celery_results", "only its models and admin have counterparts (TMQ185)"),
    ("flower", "run the dashboard with `taskmq web`, then remove it"),
)


class NoCounterpart(TextRule):
    id = "TMQ190"
    title = "remaining uses of Celery and its packages are marked"
    safety = Safety.REPORT_ONLY
    kinds = frozenset({Kind.PYTHON, Kind.REQUIREMENTS, Kind.TOML})
    words = ("celery", "Celery", "kombu", "billiard", "flower", "redbeat")
    page = Page(
        why="Imports, dotted names in strings and requirements that need a Celery app are marked, "
        "with the native replacement. Names that other rules convert are marked where they are "
        "used. A string holds the last step back if it names a class, or is imported or "
        "installed. The celery requirement stays: it installs the engine and drain_celery.",
        risk="None. Only markers are added.",
        examples=(
            Example(
                "hooks.py",
                after=f"# TODO(taskmq-migrate TMQ190): celery.signals.task_success: {TASK_SIGNAL}\n"
                "from celery.signals import task_success\n\n\n"
                "@task_success.connect\ndef count(sender, **_): ...\n",
            ),
            Example(
                "requirements.txt",
                after="# TODO(taskmq-migrate TMQ190): celery_once: this needs Celery; replace or "
                "remove it\ncelery-once>=3\n",
            ),
            Example(
                "pyproject.toml",
                after="[project]\n# TODO(taskmq-migrate TMQ190): celery_once: this needs Celery; "
                'replace or remove it\ndependencies = ["celery-once"]\n',
            ),
        ),
    )

    def sites(self, file: Document) -> Iterator[Site]:
        if isinstance(file, PythonFile):
            yield from _imports(file)
            yield from _strings(file)
            return
        for line in file.lines():
            found = REQUIREMENT.search(file.source(line).partition("#")[0])
            is_flower = found is not None and found[1].lower() == "flower"  # TMQ152
            if found and ONLY_TASKS.fullmatch(found[1].lower()):
                continue
            if found and (why := REPLACED.get(found[1].lower().replace("_", "-"))):
                message = f"{found[1]}: {why}. After the last step, require redis in its place"
                yield replace(file.mark(line, message), blocks=False)
                continue
            if found and not is_flower and not file.source(line).startswith("name"):
                site = file.mark(line, _message([found[1].lower().replace("-", "_")]))
                yield replace(site, blocks=False)  # Its uses have markers of their own.


def _imports(file: PythonFile) -> Iterator[Site]:
    statements: list[cst.Import | cst.ImportFrom] = [*file.nodes(cst.Import)]
    for statement in (*statements, *file.nodes(cst.ImportFrom)):
        prefix = ""
        if isinstance(statement, cst.ImportFrom):
            if statement.relative:
                continue
            prefix = f"{dotted(statement.module)}."
        if isinstance(statement.names, cst.ImportStar):
            if _is_foreign(file, prefix[:-1]):
                yield file.mark_at(statement, f"{prefix}*: import the names that you use")
            continue
        left = [
            name
            for each in statement.names
            if _is_foreign(file, full := prefix + each.evaluated_name)
            for name in _left(file, statement, each, full)
        ]
        if left and all(OWN_LIBRARY.fullmatch(each) for each in left):
            library = left[0].partition(".")[0]
            advice = f"{library} works without Celery, but sees no native job: require it yourself"
            yield file.report_at(statement, advice)  # `finish` checks the requirement.
            if any(each.endswith("Connection") for each in left) and QUEUE_LENGTH.search(file.text):
                advice = (
                    "kombu.Connection: for the app's own queues, use app.engine.queue_length(queue)"
                )
                yield file.mark_at(statement, advice)
        elif left:
            yield file.mark_at(statement, _message(list(dict.fromkeys(left))))


def _is_foreign(file: PythonFile, name: str) -> bool:
    root = name.partition(".")[0]
    is_own = root != "celery" and any(
        file.facts.module(each, file.path) for each in (name, name.rpartition(".")[0]) if each
    )
    is_harmless = ONLY_TASKS.fullmatch(name) or HELPERS.fullmatch(name)
    return FOREIGN.fullmatch(name) is not None and not is_own and not is_harmless


def _left(
    file: PythonFile, statement: cst.CSTNode, alias: cst.ImportAlias, full: str
) -> Iterator[str]:
    """The names behind one import whose uses no other rule converts or marks."""
    scope = file.resolver.scope(statement) or file.global_scope
    bound = alias.evaluated_alias or alias.evaluated_name.partition(".")[0]
    uses = [use for each in scope[bound] if each.node is statement for use in each.references]
    if not uses and not full.startswith(REMOVED_IF_UNUSED):
        yield full
    for use in uses:
        node: cst.CSTNode = use
        names = [*file.resolver.raw(node)]
        while isinstance(parent := file.parent(node), cst.Attribute):
            node = parent
            names += file.resolver.raw(node)
        if is_annotation(file, node) and annotation_type(file, node):
            continue  # TMQ119
        is_plain = file.enclosing(node, cst.Annotation) is None and not isinstance(
            parent, cst.Assign
        )
        is_handled = is_plain or full.startswith(
            ("celery.Celery", "celery.current_app", "celery.states")
        )
        if not is_handled or not any(_is_elsewhere(each) for each in names):
            yield (
                names[-1]
                if names and full in ("billiard", "celery", "kombu", "kombu.utils")
                else full
            )


def _strings(file: PythonFile) -> Iterator[Site]:
    for node in file.nodes(cst.SimpleString):
        text = node.raw_value
        if text == "celery" and is_installed_app(file, node):
            yield replace(file.mark_at(node, NO_DJANGO_APP), blocks=False)
        if NOT_CODE.fullmatch(text) or OWN_LIBRARY.fullmatch(text) or is_label(text):
            continue
        if not FOREIGN.fullmatch(text) or not _is_foreign(file, text) or _is_checked(file, node):
            continue
        importer = call_with(file, node)
        is_imported = importer is not None and IMPORTS_TEXT.fullmatch(key_of(importer.func))
        if is_imported or is_installed_app(file, node) or LOOKS_LIKE_CODE.fullmatch(text):
            yield replace(file.mark_at(node, _message([text])), blocks=text not in HARMLESS)


def _is_checked(file: PythonFile, node: cst.SimpleString) -> bool:
    """Whether a string is the value of a setting that TMQ102 checks."""
    values = [each.value for each in given_settings(file) if each.name in REFUSED]
    return any(each in values for each in (node, *file.ancestors(node)))


def _is_elsewhere(name: str) -> bool:
    if name in LEFT:
        return False
    return any(name.startswith(each) if each.endswith(".") else name == each for each in ELSEWHERE)


def _message(names: list[str]) -> str:
    by_hint: dict[str, list[str]] = {}
    for name in names:
        hints = (hint for prefix, hint in HINTS if name.startswith(prefix))
        by_hint.setdefault(next(hints, "this needs Celery; replace or remove it"), []).append(name)
    return ". ".join(f"{', '.join(each)}: {hint}" for hint, each in by_hint.items())


RULE = NoCounterpart()
