"""Mark the settings that a converted app cannot honour, and convert ``task_queues``."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.answers import or_accept
from taskmq_migrate.edits.arguments import Arguments, dict_items
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.flows import uses_of_variable
from taskmq_migrate.native.settings import NOT_APPLIED, REDBEAT_NOTICE, REFUSED, REPLACEMENTS
from taskmq_migrate.native.settingvalues import Given, all_values, given_settings, possible_values
from taskmq_migrate.native.store import store_in_settings
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

SETTINGS = (*REFUSED, *NOT_APPLIED)
QUEUE = ("kombu.Queue", "kombu.entity.Queue")
ROUTE_OPTIONS = frozenset(
    {"queue", "priority", "expires", "soft_time_limit", "time_limit"}
    | {"delivery_mode", "exchange", "exchange_type", "routing_key"}
)
OWN_BACKEND = re.compile(r"""["']django[-_](?!db["'])\w+""")
OF_RESULT_ROWS = ("result_extended", "task_store_eager_result", "task_track_started")
QUEUE_ORDER = "queue_order_strategy: native queues take turns; remove it, and use priorities"
STATE_FILE = "worker_state_db would not be read; remove it once the revoked tasks are gone"
ROUTER = "a router would get options={} and task=None; choose by the name and the arguments"
APP = 'from celery import Celery\n\napp = Celery("shop", broker="redis://db")\n'


class Settings(PythonRule):
    id = "TMQ102"
    title = "settings that a native app cannot honour are marked"
    words = ("elery", "CELERY", "BROKER_", "broker_", "task_queues", "task_routes", *SETTINGS)
    words += ("kwargs, options",)
    page = Page(
        why="The converted app translates its settings at run time, and refuses to start with one "
        "that it cannot honour. This rule finds those beforehand, and reports the ones whose loss "
        "is visible but harmless. A difference that --accept names gets a value that works, and "
        "--store goes into broker_transport_options. In task_queues, each Queue becomes its name.",
        risk="For a value that is read from the environment, only its default is checked.",
        examples=(
            Example(
                "celeryconfig.py",
                before="from kombu import Queue\n"
                'broker_url = "redis://db"\n'
                'task_queues = (Queue("mail", routing_key="mail.#"), Queue("celery"))\n',
                after='broker_url = "redis://db"\ntask_queues = ("mail", "celery")\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        yield from store_in_settings(file)
        for given in given_settings(file):
            if given.name == "task_queues":
                yield from _queues(file, given.value)
            elif given.name == "task_routes":
                yield from _routes(file, given)
            elif problem := _problem(file, given):
                yield _refused(file, given, problem)
            elif given.name == "beat_scheduler" and "RedBeat" in file.code(given.value):
                yield file.report_at(given.node, REDBEAT_NOTICE)
            elif given.name == "worker_state_db":
                yield file.mark_at(given.node, STATE_FILE)
            elif advice := NOT_APPLIED.get(given.name):
                yield file.report_at(given.node, f"{given.name} will have no effect: {advice}")
            elif given.name == "broker_transport_options" and _orders_queues(file, given.value):
                yield file.mark_at(given.node, QUEUE_ORDER)
        for function in file.nodes(cst.FunctionDef):
            given_to = {each.name.value: each.name for each in function.params.params}
            if given_to.keys() >= {"name", "args", "kwargs", "options"}:
                read = (given_to[each] for each in given_to.keys() & {"options", "task"})
                if any(uses_of_variable(file, each) for each in read):
                    yield file.mark_at(function.name, ROUTER)


def _refused(file: PythonFile, given: Given, problem: str) -> Site:
    """A marker, or the replacement of the value if the project accepts the difference."""
    name, value = REPLACEMENTS.get(given.name, ("", ""))
    if name not in file.facts.answers.accept:
        return file.mark_at(given.node, f"{given.name}: {problem}{name and or_accept(name)}")
    used = [each for each in file.references() if _is_within(file, each, given.value)]
    message = f"{given.name} becomes {value}, because {name} is accepted"
    return file.convert_at(given.node, message, file.swap(given.value, value), released=(*used,))


def _problem(file: PythonFile, given: Given) -> str:
    name, facts = given.name, file.facts
    if name in REFUSED:
        accepted, advice = REFUSED[name]
        values = possible_values(file, given.value)
        return "" if all(each in (None, *accepted) for each in values) else advice
    if name == "result_backend" and OWN_BACKEND.search(file.code(given.value)):
        return "taskmq keeps results in its own store; use a Redis URL or django-db"
    if name == "enable_utc" and possible_values(file, given.value) != [True]:
        is_django = any(each.how == "django" for each in facts.configuration)
        has_zone = is_django or all_values(facts, "timezone")
        return "" if has_zone else "schedules use the host's time zone; set timezone to name it"
    if name in OF_RESULT_ROWS and not key_of(given.node).startswith("CELERY_"):
        has_rows = any("django-db" in code for code in all_values(facts, "result_backend"))
        if has_rows and not file.code(given.node).lstrip("\"'").startswith("CELERY_"):
            return f"TaskResult rows follow CELERY_{name.upper()}; move it to Django's settings"
    return ""


def _orders_queues(file: PythonFile, options: cst.BaseExpression) -> bool:
    strategy = (dict_items(options) or {}).get("queue_order_strategy")
    return strategy is not None and possible_values(file, strategy) != ["round_robin"]


def _queues(file: PythonFile, value: cst.BaseExpression) -> Iterator[Site]:
    """On RabbitMQ a queue keeps its declaration, unless that has nothing but the name."""
    for call in file.nodes(cst.Call):
        if not file.is_(call.func, *QUEUE) or not _is_within(file, call, value):
            continue
        given = Arguments.of(call).named("name", "exchange", "routing_key") or {}
        if "name" in given and (file.facts.broker == "redis" or len(given) == 1):
            if "fanout" in file.code(call):
                continue  # TMQ190 marks the import.
            used = [each for each in file.nodes(cst.Call) if _is_within(file, each, call)]
            yield file.convert_at(
                call,
                "a queue's name",
                file.swap(call, given["name"]),
                released=tuple(each.func for each in used),
            )


def _is_within(file: PythonFile, node: cst.CSTNode, around: cst.CSTNode) -> bool:
    return node is around or any(each is around for each in file.ancestors(node))


def _routes(file: PythonFile, given: Given) -> Iterator[Site]:
    value = given.value
    holders = [*file.nodes(cst.Dict), *file.nodes(cst.Call)]
    for route in (each for each in holders if each is not value and _is_within(file, each, value)):
        keys = (dict_items(route) or {}).keys()
        if "queue" not in keys and keys & {"exchange", "routing_key"}:
            yield file.mark_at(route, "task_routes: taskmq has no exchanges; add the route's queue")
        elif keys & {*ROUTE_OPTIONS, "serializer"} and (unknown := keys - ROUTE_OPTIONS):
            yield file.mark_at(route, f"task_routes: set {min(unknown)} on the task instead")


RULE = Settings()
