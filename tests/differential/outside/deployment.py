"""Run one deployment with live processes, and collect what can be seen of it."""

import contextlib
import hashlib
import json
import os
import pickle
import tempfile
import uuid
from dataclasses import dataclass
from pathlib import Path

from tests import services
from tests.launcher import Process
from tests.waiting import PATIENCE, wait_for, whole_lines

from .brokers import QUEUES, RabbitBroker, RedisBroker, dump

TOP = Path(__file__).parents[3]
PACKAGE = "tests.differential.outside"
CACHE = TOP / ".cache" / "differential" / "outside"
OBSERVING_MODULES = ("brokers", "caller", "cipher", "deployment", "project")
REDIS_OPTIONS = {"rdbcompression": "no", "client-output-buffer-limit": "pubsub 0 0 0"}


@dataclass(frozen=True)
class Side:
    """An interpreter, and a ``PYTHONPATH`` that selects another version of the shim."""

    python: str
    source: str = ""


class Crashed(Exception):
    """The caller ended early. The message holds the end of both processes' logs."""


def observe(side, deployment, rabbitmq=None):
    """Run on Redis, or on a new virtual host of ``rabbitmq``. Results are always in Redis."""
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="outside-")))
        (folder / "deployment.json").write_text(json.dumps(deployment))
        backend = url = stack.enter_context(services.Redis(REDIS_OPTIONS)).url
        if rabbitmq is not None:
            url = rabbitmq.create_vhost(vhost := uuid.uuid4().hex)
            stack.callback(rabbitmq.delete_vhost, vhost)
        broker = RedisBroker(url) if rabbitmq is None else RabbitBroker(url)
        stack.callback(broker.close)
        environment = {
            **os.environ,
            "PYTHONPATH": side.source,
            "C_FORCE_ROOT": "1",
            "OUTSIDE_FOLDER": str(folder),
            "OUTSIDE_BROKER": url,
            "OUTSIDE_BACKEND": backend,
        }

        def start(*arguments, **variables):
            command = [side.python, "-m", *arguments]
            place = {"cwd": TOP, "env": environment | variables, "log": folder / "log"}
            return stack.enter_context(Process(command, preload="celery", piped=True, **place))

        return _run(start, deployment, broker, backend, folder)


def observe_once(side, deployment, rabbitmq=None):
    """Like `observe`, from a cache if this code has run the deployment with that interpreter."""
    code = [Path(__file__).with_name(f"{name}.py").read_text() for name in OBSERVING_MODULES]
    key = json.dumps([side.python, deployment, rabbitmq is None, code])
    path = CACHE / hashlib.sha256(key.encode()).hexdigest()
    if not path.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        partial = path.with_suffix(f".{uuid.uuid4().hex}")
        partial.write_bytes(pickle.dumps(observe(side, deployment, rabbitmq)))
        partial.rename(path)
    return pickle.loads(path.read_bytes())  # noqa: S301  # written above


def _run(start, deployment, broker, backend, folder):
    caller = start(f"{PACKAGE}.caller")
    _read(caller, folder)
    seen = {"entries": broker.entries(), "before": dump(backend), "events": []}
    options = ["-P", deployment["pool"], "-c", "1", "-n", "w@box", "-l", "ERROR"]
    options += ["-Q", ",".join(QUEUES)]
    options += ["--without-gossip", "--without-mingle", "--without-heartbeat"]
    options += ["-E"] if deployment["events"] else []
    worker = start(
        "celery", "-q", "-A", f"{PACKAGE}.project", "worker", *options, OUTSIDE_WORKER="1"
    )
    caller.stdin.write(b"\n")
    seen |= json.loads(_read(caller, folder))
    markers = len(whole_lines(folder / "markers"))

    def has_all_events():
        seen["events"] += broker.new_events()
        ids = {event["uuid"] for event in seen["events"] if event.get("name") == "marker"}
        ends = [event for event in seen["events"] if event["type"] == "task-succeeded"]
        return not deployment["events"] or sum(end["uuid"] in ids for end in ends) >= markers

    wait_for(has_all_events, "the markers' events")
    worker.terminate()
    worker.wait(PATIENCE)
    seen["events"] += broker.new_events()
    for file in ("runs", "signals", "calls"):
        seen[file] = [json.loads(line) for line in whole_lines(folder / file)]
    return seen | {"left_entries": broker.entries(), "after": dump(backend)}


def _read(caller, folder):
    if (line := caller.stdout.next_line(None)) is not None:
        return line
    caller.exit_code()
    raise Crashed((folder / "log").read_text()[-3000:])
