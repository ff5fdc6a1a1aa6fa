"""Options and argument types that several commands share."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable

from taskmq.base.units import DURATION_EXAMPLE, SIZE_EXAMPLE, parse_duration, parse_size

__all__ = [
    "AddCommand",
    "add_filters",
    "add_job_filters",
    "add_json",
    "add_steps",
    "add_yes",
    "count",
    "duration",
    "int_range",
    "interval",
    "name_list",
    "seconds",
    "size",
]

AddCommand = Callable[..., argparse.ArgumentParser]
"""``add(subparsers, name, "module.function", help, *examples)`` creates one command."""
MAX_SECONDS = 1e9


def add_filters(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-q", "--queue", help="filter by queue")
    parser.add_argument("--task", help="filter by task")


def add_job_filters(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--key", help="filter by idempotency key")
    parser.add_argument("--workflow", metavar="ID", help="filter by workflow")


def add_json(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--json", action="store_true", help="print JSON")


def add_steps(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--steps", type=count, default=20, metavar="N", help="show the last N steps (default: 20)"
    )


def add_yes(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("-y", "--yes", action="store_true", help="skip the confirmation prompt")


def name_list(text: str) -> list[str]:
    names = [name.strip() for name in text.split(",")]
    if not all(names):
        raise argparse.ArgumentTypeError(f"expected names such as email,default, got {text!r}")
    return names


def duration(text: str) -> float:
    try:
        return parse_duration(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"expected {DURATION_EXAMPLE}, got {text!r}") from None


def seconds(text: str) -> float:
    value = duration(text)
    if not 0 <= value < MAX_SECONDS:
        raise argparse.ArgumentTypeError(f"expected {DURATION_EXAMPLE}, got {text!r}")
    return value


def interval(text: str) -> float:
    if not (value := seconds(text)):
        raise argparse.ArgumentTypeError(f"expected more than 0 seconds, got {text!r}")
    return value


def size(text: str) -> int:
    try:
        value = parse_size(text)
    except ValueError:
        value = 0
    if not value:
        raise argparse.ArgumentTypeError(f"expected {SIZE_EXAMPLE}, got {text!r}")
    return value


def int_range(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d+)[,-](\d+)", text)
    if not match:
        raise argparse.ArgumentTypeError(f"expected two numbers such as 2,8, got {text!r}")
    return int(match[1]), int(match[2])


def count(text: str) -> int:
    if not text.isdigit() or not int(text):
        raise argparse.ArgumentTypeError(f"expected a positive integer, got {text!r}")
    return int(text)
