"""The journal of a job that runs a Celery task."""

from __future__ import annotations

import threading
from typing import TYPE_CHECKING

from kombu.exceptions import OperationalError
from kombu.serialization import registry

from taskmq import ConfigError, TaskContext, Transport
from taskmq.codec import Payload
from taskmq.errors import EncodeError, TransportUnavailable
from taskmq.frontend.steps import Journal, encode_value, within_limit
from taskmq.transport import known_capabilities
from taskmq.transport.documents.step_records import Records
from taskmq_celery.codec import codec_name
from taskmq_celery.execution.request_fields import message_parts
from taskmq_celery.message import BODY, MESSAGE, task_id_of

from .signals import collect_signals
from .suspension import is_broker_message

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["CeleryJournal", "WorkerJournal", "check_store"]


def check_store(store: Transport, subject: str) -> None:
    """Raises `ConfigError` unless the transport keeps steps."""
    if not known_capabilities(store).steps:
        raise ConfigError(
            f"{subject} a job store beside this broker. Set "
            'broker_transport_options={"state": "postgresql://..."}, or a redis:// URL'
        )


class CeleryJournal(Journal):
    """Encodes values with the serializer of the task's arguments."""

    def encode(self, what: str, value: object, hint: object = None) -> Payload:
        envelope = self.context.envelope
        codec = envelope.codec
        if BODY in envelope.headers:
            content_type = envelope.headers[BODY][0]
            codec = codec_name(registry.type_to_name.get(content_type, content_type))
        try:
            payload = encode_value(self.runtime, what, value, codec=codec)
        except EncodeError:
            if hint is None:
                raise
            payload = encode_value(self.runtime, what, value, hint=hint)  # such as a dataclass
        return within_limit(self.runtime, self.context.id, what, payload)


class WorkerJournal(CeleryJournal):
    """Before the first read, takes the signals that were sent to the task before it was this job.

    A broker's message cannot record anything. It is suspended instead, and
    `celery._bridge.execution.run_job` moves it to the store.
    """

    def __init__(self, celery_app: Celery, context: TaskContext) -> None:
        check_store(context.app.transport, f"task {context.task!r} uses steps, which need")
        super().__init__(context)
        self._celery_app = celery_app
        self._is_prepared = not self.is_stored
        self._preparing = threading.Lock()
        self._consumed: list[int] = []

    @property
    def records(self) -> Records:
        if not self._is_prepared:
            self._prepare()
        return super().records

    def _read(self) -> Records:
        known = super()._read()
        for name, signal in known.unconsumed_signals().items():
            if signal.order in self._consumed:
                del known.signals[name]
        return known

    def _prepare(self) -> None:
        if is_broker_message(self._celery_app.conf, self.context.envelope):
            self.restart()
        with self._preparing:
            if not self._is_prepared:
                self.through_outage(self._collect_signals)
                self._is_prepared = True

    def _collect_signals(self) -> None:
        envelope = self.context.envelope
        headers = message_parts(envelope)[0] if MESSAGE in envelope.headers else envelope.headers
        try:
            self._consumed = collect_signals(
                self._celery_app,
                task_id_of(envelope),
                self.context.id,
                is_replacement=bool(headers.get("replaced_task_nesting")),
            )
        except OperationalError as error:
            raise TransportUnavailable(str(error)) from error
