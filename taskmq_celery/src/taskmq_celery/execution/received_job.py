"""A job that a worker has received and not yet started."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

from taskmq.jobs.dependency_inputs import inject
from taskmq.jobs.envelope import Envelope
from taskmq.transport import Delivery
from taskmq_celery.message import BODY, MESSAGE, REPRS, stamps_of, task_id_of
from taskmq_celery.wire.messages import decode_body

from .request_fields import is_given_as_list, message_parts, request_dict
from .request_state import GIVEN_AS_LIST, as_given

if TYPE_CHECKING:
    from taskmq import App
    from taskmq_celery.engine_base import EngineBase

__all__ = ["ANNOUNCED_HEADER", "ReceivedJob"]

ANNOUNCED_HEADER = "taskmq_announced"
"""On a delivery whose task was already reported as received, while it waited in the worker."""
SUMMARY = ("root_id", "parent_id", "eta", "expires")


class ReceivedJob:
    """A job that a worker has received. Its fields are decoded on demand."""

    __slots__ = ("_app", "_envelope", "_eta", "_headers", "_worker", "delivery")

    def __init__(
        self,
        app: App,
        delivery: Delivery,
        envelope: Envelope,
        worker: str,
        *,
        eta: float | None = None,
    ) -> None:
        """``eta`` overrides the due time that the caller gave."""
        self.delivery = delivery
        self._app = cast("EngineBase", app)
        self._envelope = envelope
        self._eta = eta
        self._worker = worker
        self._headers: Any = None

    @property
    def id(self) -> str:
        return task_id_of(self._envelope)

    @property
    def name(self) -> str:
        """The task's name."""
        return self._envelope.task

    @property
    def send_to_worker(self) -> Callable[[bytes], None] | None:
        """In a prefork child that runs this job: sends a message to the main process."""
        send: Callable[[bytes], None] | None = self._app.send_to_worker
        return send

    @property
    def queue(self) -> str:
        return self.delivery.queue

    @property
    def eta(self) -> float | None:
        """Epoch seconds."""
        return self._eta or self._envelope.eta

    @property
    def sent_at(self) -> float | None:
        """When its message was sent, in epoch seconds, if that is known."""
        return self._envelope.sent_at or None

    @property
    def expires_at(self) -> float | None:
        """Epoch seconds."""
        return self._envelope.expires_at

    @property
    def first_time(self) -> bool:
        """Whether no worker has parked it before."""
        return self.delivery.parked_at is None

    @property
    def keeps_result(self) -> bool:
        """Whether its result is stored or passed to another job."""
        return self._envelope.store_result or self._envelope.feeds

    @property
    def feeds(self) -> bool:
        """Whether its result is passed to another job."""
        return self._envelope.feeds

    @property
    def codec(self) -> str:
        """The codec of its arguments and its result."""
        return self._envelope.codec

    @property
    def headers(self) -> dict[str, Any]:
        """The envelope's headers."""
        return self._envelope.headers

    @property
    def stamps(self) -> dict[str, set[Any]]:
        """The job's stamps, by name."""
        return stamps_of(self._envelope.headers)

    @property
    def request(self) -> dict[str, Any]:
        """The fields from which ``task.request`` is built."""
        return request_dict(self._app.celery_conf, self._envelope, self.delivery, self._worker)

    @property
    def summary(self) -> dict[str, Any]:
        """The fields of `request` that ``task-received`` reports, without building all of it."""
        if MESSAGE in self._envelope.headers and self.delivery.attempt == 1:
            fields = self._message_headers
            retries = int(fields.get("retries") or 0)
        else:
            fields = self.request
            retries = fields["retries"]
        shown = {"name": fields.get("shadow") or self.name, "retries": retries}
        return {**{name: fields.get(name) for name in SUMMARY}, **shown}

    @property
    def _message_headers(self) -> dict[str, Any]:
        if self._headers is None:
            self._headers = message_parts(self._envelope)[0]
        headers: dict[str, Any] = self._headers
        return headers

    @property
    def argument_reprs(self) -> tuple[str | None, str | None]:
        """The caller's ``argsrepr`` and ``kwargsrepr``, without building the whole request."""
        headers = self._envelope.headers
        shown = self._message_headers if MESSAGE in headers else headers.get(REPRS, {})
        return shown.get("argsrepr"), shown.get("kwargsrepr")

    def as_given(self, args: Any) -> Any:
        """Its decoded arguments as the tuple or list that the caller gave."""
        is_list = MESSAGE in self.headers or is_given_as_list(self._envelope, self.delivery)
        return as_given({GIVEN_AS_LIST: is_list}, args)

    @property
    def full_request(self) -> dict[str, Any]:
        """`request` with the decoded arguments. Raises `taskmq.errors.DecodeError`."""
        args, kwargs = self.arguments
        return {**self.request, "args": args, "kwargs": kwargs}

    @property
    def reported_request(self) -> dict[str, Any]:
        """`full_request` for a job that may lack the results of its predecessors."""
        if self._envelope.after and not self.delivery.inputs:
            args, kwargs = self._app.arguments_of(self._envelope)
            return {**self.request, "args": args, "kwargs": kwargs}
        return self.full_request

    @property
    def arguments(self) -> tuple[Sequence[Any], dict[str, Any]]:
        """The arguments, including its predecessors' results. Raises
        `taskmq.errors.DecodeError`."""
        app, envelope = self._app, self._envelope
        if BODY in envelope.headers:
            return decode_body(app.celery_conf, envelope)[:2]
        args, kwargs = app.arguments_of(envelope)
        if not envelope.after:
            return args, kwargs
        return inject(self.delivery, envelope, app.codecs.decode, args, kwargs)
