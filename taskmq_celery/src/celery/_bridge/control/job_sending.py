"""Send a task for the dashboard, through the app's routers and publish signals."""

from __future__ import annotations

import datetime
from typing import TYPE_CHECKING, Any

from kombu.exceptions import EncodeError, OperationalError

from taskmq import errors
from taskmq.jobs.argument_reprs import reprs_of
from taskmq.jobs.envelope import Envelope
from taskmq.transport.remote_control import NewJob
from taskmq_celery.execution.request_fields import message_parts
from taskmq_celery.message import DEFAULTS, IN_ENVELOPE, MESSAGE, PROPERTIES, RETRIES

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["send_job"]

PROTOCOL_HEADERS = frozenset({*DEFAULTS, *IN_ENVELOPE, PROPERTIES, RETRIES})


def send_job(app: Celery, job: NewJob) -> str:
    """See `OperatorPorts.send_job`."""
    options = {} if job.original is None else _options_of(job.original)
    if job.queue:
        options["queue"] = job.queue
    if job.eta is not None:
        options["eta" if isinstance(job.eta, datetime.datetime) else "countdown"] = job.eta
    if job.key is not None:
        raise errors.ConfigError("a Celery message cannot have an idempotency key: leave key out")
    try:
        return str(app.signature(job.task, job.args, job.kwargs).apply_async(**options).id)
    except OperationalError as error:
        raise errors.TransportUnavailable(str(error)) from error
    except EncodeError as error:
        raise errors.EncodeError(str(error)) from error


def _options_of(envelope: Envelope) -> dict[str, Any]:
    """The sender's own headers, its time limits, and the reprs with which it hid arguments."""
    is_message = MESSAGE in envelope.headers
    headers = message_parts(envelope)[0] if is_message else envelope.headers
    hard, soft = headers.get("timelimit") or (None, None)
    stamped = headers.get("stamped_headers") or ()
    options = {
        **reprs_of(envelope.headers),
        "time_limit": hard,
        "soft_time_limit": soft,
        "headers": {
            name: value
            for name, value in headers.items()
            if not (name in PROTOCOL_HEADERS or name in stamped or name.startswith("taskmq_"))
        },
    }
    return {name: value for name, value in options.items() if value}
