"""Read the task id of a delivery without decoding the rest of its envelope."""

from __future__ import annotations

import msgspec

from taskmq.transport import Delivery
from taskmq_celery.message import ID

__all__ = ["task_id_in"]


class _Headers(msgspec.Struct):
    task_id: object = msgspec.field(name=ID, default=None)


class _Envelope(msgspec.Struct):
    headers: _Headers = msgspec.field(default_factory=_Headers)


_decode = msgspec.json.Decoder(_Envelope).decode


def task_id_in(delivery: Delivery) -> str:
    """`taskmq_celery.message.task_id_of` for a delivery whose envelope is valid."""
    return str(_decode(delivery.envelope).headers.task_id or delivery.job_id)
