"""Run the cells that arrive on stdin, each in a fork, and print what each cost the client."""

from __future__ import annotations

import gc
import json
import logging
import os
import resource
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module

from .cells import BEGIN, Cell

Program = Callable[[Cell, int, str, Callable[[], None]], None]


def measure(program: Program, cell: Cell, size: int, url: str) -> dict[str, object]:
    traffic = None
    if cell.store in ("memory", "sqlite") or (cell.store == "rabbitmq" and cell.api != "celery"):
        from .local_traffic import LocalTraffic  # real Celery's process needs no taskmq

        traffic = LocalTraffic(url.rpartition("?state=")[2])
    cpu = memory = began = 0

    def begin() -> None:
        """Start measuring, here and in the parent: the app and its worker are ready."""
        nonlocal cpu, memory, began
        os.write(1, BEGIN.encode())
        os.read(0, 1)
        if traffic:
            traffic.requests = traffic.bytes = 0
        cpu, memory, began = time.process_time(), _peak_memory(), time.monotonic()

    try:
        program(cell, size, url, begin)
    except Exception as error:
        return {"error": f"{type(error).__name__}: {error}"[:120]}
    cost = {"cpu": time.process_time() - cpu, "memory": _peak_memory() - memory}
    cost["seconds"] = time.monotonic() - began
    return cost | ({"requests": traffic.requests, "bytes": traffic.bytes} if traffic else {})


def _peak_memory() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


def main(module: str) -> None:
    logging.disable()
    program = import_module(module)
    for line in sys.stdin:
        order = json.loads(line)
        with tempfile.TemporaryFile("w+") as report:
            if not (pid := os.fork()):
                signal.alarm(order["seconds"])
                cell = program.Cell(**order["cell"])
                cost = measure(program.run, cell, order["size"], order["url"])
                print(json.dumps([cost, list(sys.modules)]), file=report, flush=True)
                os._exit(0)
            if code := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]):
                late = f"not finished after {order['seconds']} s"
                cost = {"error": late if code == -signal.SIGALRM else f"exit code {code}"}
            else:
                report.seek(0)
                cost, modules = json.load(report)
                _preload(modules)
        print(json.dumps(cost), flush=True)


def _preload(modules: list[str]) -> None:
    """Import what a run has imported, so that later runs do not count that time."""
    for name in modules:
        if name not in sys.modules:
            with suppress(ImportError):
                import_module(name)
    gc.freeze()


if __name__ == "__main__":
    main(sys.argv[1])
