"""Compare taskmq with task queues for asyncio and django.tasks, in paired rounds.

python -m tests.bench async --json runs.json --markdown table.md
python -m tests.bench async --store redis --peers ardiq --only enqueue,round_trip

It needs Python 3.12 or newer with Django 6, and RabbitMQ 4 for repid. The exit code is 1
if a run failed or lost a job. docs/performance.md describes the rows.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import sys
from collections.abc import Collection, Sequence
from dataclasses import asdict
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from .lineup import DJANGO_TASKS, OURS, REQUIREMENTS, STORES, interpreter_of, select_groups
from .rounds import OldRabbitMQ, Result, run_rounds
from .rows import PREREQUISITES, ROWS
from .table import markdown

SELECTIONS = {"--store": STORES, "--contestant": OURS, "--peers": REQUIREMENTS, "--only": ROWS}


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.bench async", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    for option, known in SELECTIONS.items():
        text = f"some of {', '.join(known)}; default: all"
        parser.add_argument(option, action="extend", type=partial(_names, known), help=text)
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--seconds", type=float, default=1.0, help="of a drain; default: 1")
    parser.add_argument("--json", type=Path, help="write every run there")
    parser.add_argument("--markdown", type=Path, help="write the tables there too")
    options = parser.parse_args(arguments)
    names = [*(options.contestant or OURS), *(options.peers or REQUIREMENTS)]
    options.groups = select_groups(options.store or STORES, names)
    if options.rounds < 1 or not options.seconds > 0:
        parser.error("--rounds and --seconds must be positive")
    if not options.groups:
        parser.error("these contestants and peers are not compared on these stores")
    if sys.version_info < (3, 12):
        parser.error("run it with Python 3.12 or newer")
    needs_django = any(DJANGO_TASKS in group.ours for group in options.groups)
    if needs_django and not (find_spec("django") and find_spec("django.tasks")):
        parser.error(f"{DJANGO_TASKS} needs Django 6: install it, or choose another --contestant")
    return options


def _names(known: Collection[str], text: str) -> list[str]:
    if unknown := [name for name in text.split(",") if name not in known]:
        raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not one of {', '.join(known)}")
    return text.split(",")


def main(arguments: Sequence[str]) -> int:
    options = parse(arguments)
    wanted = options.only or ROWS
    rows = [row for row in ROWS if row in wanted or row in map(PREREQUISITES.get, wanted)]
    peers = dict.fromkeys(peer for group in options.groups for peer in group.peers)
    for peer in peers:
        interpreter_of(peer)
    setting = {
        "Python": platform.python_version(),
        "cores": os.cpu_count(),
        "rounds": options.rounds,
        "seconds": options.seconds,
        "peers": " ".join(REQUIREMENTS[peer][0] for peer in peers),
    }
    results: list[Result] = []
    is_complete = False
    try:
        for result in run_rounds(options.groups, rows, options.rounds, options.seconds):
            results.append(result)
            if options.json is not None:
                document = {"setting": setting, "runs": list(map(asdict, results))}
                options.json.write_text(json.dumps(document, indent=1) + "\n")
        is_complete = True
    except (KeyboardInterrupt, OldRabbitMQ) as error:
        print(str(error) or "interrupted", file=sys.stderr)
    heading = ", ".join(f"{name} {value}" for name, value in setting.items())
    text = f"{heading}\n\n{markdown(results)}"
    print(text, end="")
    if options.markdown is not None:
        options.markdown.write_text(text)
    return int(not is_complete or any(each.measured.error for each in results))
