"""Code that talks to the broker itself: connection checks, and commands on Celery's Redis lists."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, Parts
from taskmq_migrate.model import Edit, Example, NewImport, Page, Site
from taskmq_migrate.native.flows import method_call, uses_of, uses_of_variable
from taskmq_migrate.native.settingvalues import possible_values
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

__all__ = ["CONNECTIONS", "RULE"]

CONNECTIONS = frozenset(
    {"broker_connection", "connection", "connection_for_read", "connection_for_write"}
    | {"connection_or_acquire"}
)
"""The methods of a Celery app that return a connection."""
PARTS = frozenset({"channel", "client", "default_channel"})
"""The attributes that lead from a connection to its channel and its Redis client."""
COUNTERPARTS = {"llen": "queue_length", "queue_purge": "purge"}
CHECKS = frozenset({"connect", "ensure_connection", "ping"})
LIST_COMMANDS = frozenset({"lindex", "llen", "lpop", "lpush", "lrange", "lrem", "ltrim", "rpop"})
BROKER = re.compile(r"(?i)broker")
QUEUE = re.compile(r"(?i)celery|queue")
CONNECTION_ERRORS = re.compile(r"\b(?:OSError|IOError|Connection\w*Error|RedisError|socket\.error)")
NATIVE = (
    "use app.engine.check_connection(), app.engine.queue_length(queue), app.engine.purge(queue) or "
    "app.control.revoke(id)"
)
APP = {"shop/app.py": 'from celery import Celery\n\napp = Celery("shop")\n'}


class Broker(PythonRule):
    id = "TMQ126"
    title = "broker checks and queue lengths go through the app"
    words = ("elery", *(f".{name}(" for name in sorted(LIST_COMMANDS)))
    page = Page(
        why="Native jobs are not in Celery's Redis lists. A connection of the app that is only "
        "checked, or used for llen or queue_purge, is replaced by the app. A handler of connection "
        "errors around these calls also catches TransportError. List commands of another Redis "
        "client are marked.",
        risk="A Redis client counts as the broker's if its arguments contain the word broker, or "
        "if the list may be one of the queues. Search for readers outside the repository. "
        "Leftover Celery messages are counted and purged only after app.load().",
        examples=(
            Example(
                "health.py",
                before="from shop.app import app\n\n\ndef backlog():\n"
                "    with app.connection() as conn:\n"
                "        conn.ensure_connection(max_retries=1)\n"
                '        return conn.default_channel.client.llen("mail")\n',
                after="from shop.app import app\n\n\ndef backlog():\n"
                "    app.check_connection()\n"
                '    return app.queue_length("mail")\n',
                others=APP,
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.nodes(cst.Attribute):
            name, call = node.attr.value, file.parent(node)
            try:
                if name in CONNECTIONS and file.is_app(node.value):
                    yield _Connection(file, node).site()
                elif name in LIST_COMMANDS and isinstance(call, cst.Call) and call.args:
                    yield from _list_command(file, node, call)
            except Unclear as problem:
                yield file.mark_at(node, f"{name}: {problem}")


class _Connection:
    """Collects the edits that replace a connection, its channels and its client by the app."""

    def __init__(self, file: PythonFile, method: cst.Attribute) -> None:
        self._file = file
        self._method = method
        self._edits: list[Edit] = []
        self._calls: list[cst.Call] = []
        self._items: list[cst.WithItem] = []

    def site(self) -> Site:
        file, call = self._file, self._file.parent(self._method)
        if not isinstance(call, cst.Call) or Arguments.of(call).positional:
            raise Unclear(NATIVE)
        self._follow(call)
        if not self._calls:
            raise Unclear(NATIVE)
        for block in dict.fromkeys(file.parent(each) for each in self._items):
            self._edits += self._without(cst.ensure_type(block, cst.With))
        edits, imports = _handlers(file, self._calls)
        return file.convert_at(call, "the app's store", *self._edits, *edits, imports=imports)

    def _follow(self, node: cst.BaseExpression) -> None:
        file, around = self._file, self._file.parent(node)
        name, call = method_call(file, node) or ("", None)
        if call is not None and (name in CHECKS or name in COUNTERPARTS):
            self._replace(name, call)
        elif isinstance(around, cst.Attribute) and around.attr.value in PARTS:
            self._follow(call or around)
        elif isinstance(around, cst.WithItem) and around.asname is not None:
            self._items.append(around)
            if not isinstance(around.asname.name, cst.Name):
                raise Unclear(NATIVE)
            for use in uses_of_variable(file, around.asname.name):
                self._follow(use.node)
        elif isinstance(around, cst.Assign):
            self._remove(around)
            for use in uses_of(file, node):
                if use.node is node:
                    raise Unclear(NATIVE)
                self._follow(use.node)
        else:
            raise Unclear(NATIVE)

    def _replace(self, name: str, call: cst.Call) -> None:
        file = self._file
        parts: Parts = ("check_connection()",)
        if name in COUNTERPARTS and len(call.args) == 1:
            parts = (f"{COUNTERPARTS[name]}(", file.whole(call.args[0].value), ")")
        elif name in COUNTERPARTS or not isinstance(file.parent(call), cst.Expr):
            raise Unclear(NATIVE)
        app = file.code(self._method.value)
        self._edits.append(file.replace(file.span(call), f"{app}.", *parts))
        self._calls.append(call)

    def _remove(self, assignment: cst.Assign) -> None:
        file, line = self._file, self._file.parent(assignment)
        block = file.parent(line or assignment)
        if not isinstance(line, cst.SimpleStatementLine) or len(line.body) > 1:
            raise Unclear(NATIVE)
        if not isinstance(block, cst.IndentedBlock) or len(block.body) < 2:
            raise Unclear(NATIVE)
        self._edits.append(file.replace(file.lines_of(line)))

    def _without(self, block: cst.With) -> list[Edit]:
        """Remove a ``with`` line, and dedent its body, which must consist of single lines."""
        file, lines = self._file, block.body.body
        is_simple = all(
            isinstance(each, cst.SimpleStatementLine) and "\n" not in file.code(each).strip()
            for each in lines
        )
        if not is_simple or any(each not in self._items for each in block.items):
            raise Unclear(NATIVE)
        start = file.span(block).start
        indent = file.text[file.line_start(start) : start]
        starts = [file.span(each).start for each in lines]
        edits = [Edit(file.line_start(each), each, (indent,)) for each in starts[1:]]
        return [Edit(start, starts[0], ()), *edits]


def _list_command(file: PythonFile, method: cst.Attribute, call: cst.Call) -> Iterator[Site]:
    client, _ = file.bound_to(method.value)
    client = client or method.value
    is_broker = isinstance(client, cst.Call) and any(
        BROKER.search(file.code(file.bound_to(each.value)[0] or each.value))
        or BROKER.search(file.code(each.value))
        for each in client.args
    )
    key = call.args[0].value
    names = [each for each in possible_values(file, key) if isinstance(each, str)]
    is_queue = any(each == "celery" or f"queue {each}" in file.facts.features for each in names)
    may_be_queue = not names and method.attr.value == "llen" and QUEUE.search(file.text)
    if is_broker or is_queue or (may_be_queue and file.facts.broker != "amqp"):
        why = f"{method.attr.value}: native jobs are not in Celery's Redis lists; {NATIVE}"
        yield file.mark_at(method, why)


def _handlers(file: PythonFile, calls: list[cst.Call]) -> tuple[list[Edit], tuple[NewImport, ...]]:
    """Make the nearest handler of connection errors around each call catch the store's too."""
    caught: dict[cst.BaseExpression, None] = {}
    for call in calls:
        kinds = [
            handler.type
            for each in file.ancestors(call)
            if isinstance(each, cst.Try) and each.body in file.ancestors(call)
            for handler in each.handlers
            if handler.type is not None
        ]
        if not any(re.search("TransportError|OperationalError", file.code(k)) for k in kinds):
            matching = [each for each in kinds if CONNECTION_ERRORS.search(file.code(each))]
            caught |= dict.fromkeys(matching[:1])
    if not caught:
        return [], ()
    name, imports = file.import_as("taskmq.errors.TransportError", calls[0])
    edits = [
        file.insert(file.span(each.elements[-1].value).end, f", {name}")
        if isinstance(each, cst.Tuple)
        else file.swap(each, "(", each, f", {name})")
        for each in caught
    ]
    return edits, imports


RULE = Broker()
