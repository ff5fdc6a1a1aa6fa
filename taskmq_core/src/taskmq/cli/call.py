"""``taskmq call``: submit a job and optionally wait for it, or run it in this process."""

from __future__ import annotations

import argparse
import sys
from typing import Any

import msgspec

from taskmq import App, Call, ConfigError, Result, Task
from taskmq.admin.masking.redaction import PRINTED_ARGUMENTS, Redaction, load_hook
from taskmq.base.text import printable
from taskmq.client.encrypted_stores import refuse_plaintext
from taskmq.codec import TAGGED, Payload
from taskmq.errors import RemoteError, ResultTimeout, UnknownTask
from taskmq.execution.executor import Executor
from taskmq.jobs.envelope import Envelope
from taskmq.transport import Ack, DeadLetter, Defer, Delivery, RetryLater, Settlement

from .app_loading import open_app
from .exits import CommandFailed, Exit
from .offloaded import shown_result
from .output import Printer
from .values import parse_instant, parse_json, payload_text

__all__ = ["call"]

MAX_LISTED_TASKS = 8


def call(arguments: argparse.Namespace) -> int:
    """Submit the job, or run it in this process with ``--local``."""
    app = open_app(arguments)
    request = _request(app, arguments)
    redaction = _redaction(app, request)
    if arguments.local:
        sealed = app._runtime.seal(request, app._runtime.clock.now())
        return _run_locally(app, redaction, sealed.envelope)
    refuse_plaintext(app._runtime)
    result = request.submit()
    if not result.created:
        sys.stderr.write(f"taskmq: {result.id} already has that key; no new job was stored\n")
    if arguments.wait or arguments.timeout is not None:
        sys.stderr.write(f"taskmq: job {result.id}\n")
        return _wait_for(app, redaction, result, arguments.timeout)
    Printer().line(result.id)
    return Exit.OK


def _request(app: App, arguments: argparse.Namespace) -> Call[Any]:
    task = _find(app, arguments.task)
    args = parse_json("--args", arguments.args, list) or []
    kwargs = parse_json("--kwargs", arguments.kwargs, dict) or {}
    args, kwargs = task._taskmq_spec.from_exact_json(args, kwargs)
    try:
        request = msgspec.structs.replace(task.call(*args, **kwargs), is_from_json=True)
    except TypeError as error:
        raise ConfigError(f"the arguments do not match the task: {error}") from None
    return request.options(
        queue=arguments.queue,
        eta=parse_instant("--eta", arguments.eta),
        expires=parse_instant("--expires", arguments.expires),
        priority=arguments.priority,
        key=arguments.key,
    )


def _find(app: App, name: str) -> Task[..., Any]:
    try:
        return app.tasks[name]
    except UnknownTask as error:
        names = app.tasks.names()
        known = ", ".join(names[:MAX_LISTED_TASKS]) or "none"
        more = ", …" if len(names) > MAX_LISTED_TASKS else ""
        raise UnknownTask(f"{error} (the app has: {known}{more})") from None


def _wait_for(app: App, redaction: Redaction, result: Result[Any], timeout: float | None) -> int:
    try:
        value = result.get(timeout)
    except RemoteError as error:
        message = redaction.text("error", error.message)
        trace = redaction.text("traceback", error.traceback)
        raise RemoteError(error.type, message, trace, error.reason) from None
    except ResultTimeout as error:
        raise CommandFailed(redaction.without_secrets(str(error)), Exit.TIMEOUT) from error
    record = result.record
    kept = record.result if record else None
    Printer().line(_result_text(app, redaction, kept) if kept else _repr(redaction, value))
    return Exit.OK


def _redaction(app: App, request: Call[Any]) -> Redaction:
    """Redacts with the arguments of the command, because a success deletes the stored ones."""
    hook = load_hook(app.config)
    return Redaction.of_call(app._runtime, hook, request.task.name, request.args, request.kwargs)


def _repr(redaction: Redaction, value: object) -> str:
    return redaction.printed("result", repr(value)) or PRINTED_ARGUMENTS


def _result_text(app: App, redaction: Redaction, result: Payload) -> str:
    return payload_text(redaction.result(shown_result(app, result)))


def _run_locally(app: App, redaction: Redaction, envelope: Envelope) -> int:
    """Run the job through the executor, as a worker would, without storing it."""
    delivery = Delivery(
        job_id=envelope.id,
        queue=envelope.queue,
        priority=envelope.priority,
        envelope=msgspec.json.encode(envelope),
        token=0,
        attempt=1,
        deliveries=1,
        reclaims=0,
        yields=0,
        lease_until=app._runtime.clock.now() + app.config.lease,
    )
    settlement = Executor(app._runtime, worker="taskmq call --local").execute(delivery).settlement
    if isinstance(settlement, Ack):
        kept = settlement.result
        if kept and kept.codec == TAGGED:
            app.codecs.decode(kept)  # raises if the result could not be stored
        Printer().line(_result_text(app, redaction, kept) if kept else "null")
        return Exit.OK
    raise CommandFailed(_describe_settlement(settlement, redaction))


def _describe_settlement(settlement: Settlement, redaction: Redaction) -> str:
    """Describe the settlement that a worker would have stored, with the traceback."""
    if isinstance(settlement, (DeadLetter, RetryLater)):
        sys.stderr.write(printable(redaction.text("traceback", settlement.failure.traceback)))
    if isinstance(settlement, RetryLater):
        return f"attempt 1 failed; a worker would try again in {settlement.delay:.1f} s"
    if isinstance(settlement, DeadLetter):
        return f"it failed; a worker would make it a dead letter ({settlement.reason})"
    if isinstance(settlement, Defer) and settlement.park:
        return f"a worker would park it: {settlement.park}"
    if isinstance(settlement, Defer) and settlement.suspends:
        return "it reached a wait; a worker would suspend it"
    if isinstance(settlement, Defer):
        return f"the job deferred itself for {settlement.delay:.1f} s"
    return f"it ended without a value ({type(settlement).__name__.lower()})"
