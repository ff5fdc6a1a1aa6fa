"""Code that talks to the broker itself: connection checks, and commands on Celery's Redis lists."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.settingvalues import possible_values
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["CONNECTIONS", "RULE"]

CONNECTIONS = frozenset(
    {"broker_connection", "connection", "connection_for_read", "connection_for_write"}
    | {"connection_or_acquire"}
)
"""The methods of a Celery app that return a connection."""
LIST_COMMANDS = frozenset({"lindex", "llen", "lpop", "lpush", "lrange", "lrem", "ltrim", "rpop"})
BROKER = re.compile(r"(?i)broker")
QUEUE = re.compile(r"(?i)celery|queue")
NATIVE = (
    "use app.engine.check_connection(), app.engine.queue_length(queue), app.engine.purge(queue) or "
    "app.control.revoke(id)"
)
APP = {"shop/app.py": 'from celery import Celery\n\napp = Celery("shop")\n'}


class Broker(PythonRule):
    id = "TMQ126"
    title = "direct uses of the broker are marked"
    words = ("elery", *(f".{name}(" for name in sorted(LIST_COMMANDS)))
    page = Page(
        why="A converted app has no kombu connection, and its jobs are not in Celery's Redis "
        "lists. The methods of app.engine work before and after the last step, and raise "
        "taskmq.errors.TransportError if the broker is down.",
        risk="A Redis client counts as the broker's if its arguments contain the word broker, or "
        "if the list may be one of the queues. Search for readers outside the repository. "
        "Leftover Celery messages are counted and purged only after app.load().",
        examples=(
            Example(
                "health.py",
                after=f"from shop.app import app\n\n# TODO(taskmq-migrate TMQ126): connection: "
                f"{NATIVE}\napp.connection().ensure_connection(max_retries=1)\n",
                others=APP,
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.nodes(cst.Attribute):
            name, call = node.attr.value, file.parent(node)
            if name in CONNECTIONS and file.is_app(node.value):
                yield file.mark_at(node, f"{name}: {NATIVE}")
            elif name in LIST_COMMANDS and isinstance(call, cst.Call) and call.args:
                yield from _list_command(file, node, call)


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


RULE = Broker()
