"""Options of ``taskmq web``."""

from __future__ import annotations

import argparse
from typing import Any

from .common import AddCommand, name_list

__all__ = ["add_web_command", "port_number"]


def add_web_command(commands: Any, add: AddCommand) -> None:
    web = add(
        commands,
        "web",
        "web.serve",
        "serve the dashboard and its JSON API",
        "taskmq web --app tasks:app",
        "taskmq web --demo",
        "TASKMQ_WEB_PASSWORD=... taskmq web --transport redis://db --host 0.0.0.0 --read-only",
    )
    web.add_argument(
        "--host", help="address to listen on (default: 127.0.0.1); others need authentication"
    )
    web.add_argument("--port", type=port_number, help="port (default: 8555; 0 picks one)")
    web.add_argument(
        "--basic-auth",
        metavar="USER:PASSWORD",
        help="who may sign in, separated by commas; replaces TASKMQ_WEB_PASSWORD",
    )
    web.add_argument(
        "--allowed-hosts", type=name_list, metavar="NAMES", help="accept only these Host headers"
    )
    web.add_argument(
        "--root-path", default="", metavar="PATH", help="the prefix that a reverse proxy strips"
    )
    web.add_argument("--url-prefix", metavar="PATH", help="serve below this path")
    web.add_argument(
        "--flower-defaults",
        action="store_true",
        help="stand in for Flower: port 5555, every interface if there is authentication, and "
        "FLOWER_ADDRESS, FLOWER_PORT, FLOWER_URL_PREFIX and FLOWER_BASIC_AUTH",
    )
    web.add_argument("--read-only", action="store_true", help="refuse every action")
    web.add_argument(
        "--allow-submit", action="store_true", help="let users submit any task with any arguments"
    )
    web.add_argument(
        "--redact", metavar="MODULE:FUNCTION", help="filter job data before it is shown"
    )
    web.add_argument(
        "--demo", action="store_true", help="run a sample app with traffic on a temporary store"
    )


def port_number(text: str) -> int:
    """The type of ``--port``."""
    if not text.isdecimal() or int(text) > 65535:
        raise argparse.ArgumentTypeError(f"expected a port from 0 to 65535, got {text!r}")
    return int(text)
