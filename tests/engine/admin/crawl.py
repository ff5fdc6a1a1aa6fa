"""Visit every route of the dashboard and every command, and collect what they show.

Both lists come from the product's own tables, so a new route or command is visited too.
"""

import argparse
import re
from contextlib import suppress
from unittest.mock import patch

from starlette.routing import Route
from starlette.testclient import TestClient

from taskmq.cli.main import main
from taskmq.cli.parser import build_parser
from taskmq.web import create_app

NEVER_END = {"worker", "dev", "beat", "web"}
PARAMETER = re.compile(r"\{[^}]+\}")


def dashboard(app, **options):
    return TestClient(create_app(app, **options), "http://localhost", client=("127.0.0.1", 1))


def pages(client, names):
    """The text of each GET route, with each of ``names`` as its path parameter."""
    found = {}
    for route in _routes(client, "GET"):
        paths = {PARAMETER.sub(lambda _, name=name: name, route.path) for name in names}
        replies = {path: client.get(path) for path in paths}
        assert all(reply.status_code < 500 for reply in replies.values()), route.path
        found |= {path: reply.text for path, reply in replies.items()}
    return found


def action_replies(client, names):
    """The reply of each POST route to each of ``names``. This changes the store."""
    bodies = [{"id": name} for name in names] + [{"name": name} for name in names]
    return {
        f"{route.path} {body}": client.post(route.path, json=body).text
        for route in _routes(client, "POST")
        for body in [*bodies, {"ids": list(names)}]
    }


def _routes(client, method):
    routes = [each for each in client.app.routes if isinstance(each, Route)]
    return [each for each in routes if method in (each.methods or ["GET"])]


def command_outputs(app, names, capsys):
    """The output of each command, as text and as JSON, with each of ``names`` as its argument.
    Those with ``--json`` only read, so they run first."""
    found, root = {}, build_parser()
    commands = list(_commands(root, ()))
    commands.sort(key=lambda each: "--json" not in each[1]._option_string_actions)
    for words, parser in commands:
        has_argument = any(not action.option_strings for action in parser._actions)
        forms = [[], ["--json"]] if "--json" in parser._option_string_actions else [[]]
        for argument in [[name] for name in names] if has_argument else [[]]:
            for form in forms:
                line = [*words, *argument, *form]
                # Building the parser takes most of a command's time.
                with suppress(SystemExit), patch("taskmq.cli.main.build_parser", lambda *_: root):
                    main([*line, "--app", "shop"], app=app)
                found[" ".join(line)] = "".join(capsys.readouterr())
    return found


def _commands(parser, words):
    groups = [each for each in parser._actions if isinstance(each, argparse._SubParsersAction)]
    if not groups:
        yield words, parser
    for group in groups:
        for name, child in group.choices.items():
            if words or name not in NEVER_END:
                yield from _commands(child, (*words, name))
