"""Replace Celery with taskmq under load, roll back, and account for every task."""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from compat.places import CACHE, short
from compat.problems import Problem
from tests import services

from .audit import Audit, audit
from .deployment import Deployment
from .fleet import Fleet
from .procedure import FULL, SHORT, WORKER_QUEUES, Procedure
from .report import report
from .setups import SETUPS, Servers

ORDERS = ("producers", "workers")


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="make swap ARGS=", description=__doc__)
    parser.add_argument("--setup", action="append", choices=SETUPS, help="only this; repeatable")
    parser.add_argument("--short", action="store_true", help="the same steps with less load")
    parser.add_argument("--control", action="store_true", help="keep every process on real Celery")
    parser.add_argument(
        "--first", choices=ORDERS, help="swap these first; by default, both in turn"
    )
    options = parser.parse_args()
    options.setup = list(dict.fromkeys(options.setup or SETUPS))
    return options


def run(options: argparse.Namespace, first: str, logs: Path) -> dict[str, Audit]:
    """The audits of the setups that completed every step."""
    load = SHORT if options.short else FULL
    with ExitStack() as stack:
        folder = stack.enter_context(services.Home()).path
        servers = Servers(stack)
        setups = {name: SETUPS[name](servers) for name in options.setup}
        deployments = {
            name: Deployment(setup, rate=load.rate, homes=folder / name, logs=logs / name)
            for name, setup in setups.items()
        }
        fleet = stack.enter_context(closing(Fleet(deployments)))
        procedure = Procedure(fleet, load, folder / "venvs", producers_first=first == "producers")
        if options.control:
            procedure.control()
        else:
            procedure.rehearse()
        fleet.log("done")
    return {name: audit(each.ledger.read(), WORKER_QUEUES) for name, each in fleet.active.items()}


def main() -> int:
    options = parse()
    CACHE.mkdir(parents=True, exist_ok=True)
    logs = Path(tempfile.mkdtemp(prefix=time.strftime("swap-%Y%m%d-%H%M%S-"), dir=CACHE))
    print(f"Logs and ledgers: {short(logs)}", flush=True)
    orders = [options.first] if options.first else ORDERS[: 1 if options.control else None]
    failed = []
    for first in orders:
        print(f"\n{first} first", flush=True)
        try:
            audits = run(options, first, logs / f"{first}-first")
        except services.MissingProgram as missing:
            sys.exit(f"swap: {missing}: `make servers` installs it")
        except (Problem, services.ServiceError) as problem:
            sys.exit(f"swap: {problem}")
        except KeyboardInterrupt:
            return 130
        print("", *report(audits), sep="\n")
        passed = {name for name, each in audits.items() if each.passed}
        failed += [f"{name} ({first} first)" for name in options.setup if name not in passed]
    print(f"swap failed: {', '.join(failed)}" if failed else "swap passed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
