"""Handle task messages that an application consumes from the broker itself.

>>> handle = consumer.create_task_handler()
>>> kombu.Consumer(channel, queues=[queue], on_message=handle)

The worker's own tasks come through the engine, and not this way.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kombu.utils.encoding import safe_repr
from vine import promise as new_promise

from celery import signals
from celery.app.task import Context
from celery.exceptions import InvalidTaskError, NotRegistered
from celery.utils.log import get_logger
from celery.utils.text import truncate
from celery.worker.state import task_reserved
from celery.worker.strategy import TIMER_PRIORITY

__all__ = ("MessageHandling", "dump_body")

logger = get_logger("celery.worker.consumer.consumer")

MAX_LOGGED_BODY = 1024
"""The number of characters of a body that are logged."""


def dump_body(m: Any, body: Any) -> str:
    """A message body for the log: truncated, with its length."""
    raw = m.body if body is None else body
    return f"{truncate(safe_repr(raw), MAX_LOGGED_BODY)} ({len(m.body)}b)"


class MessageHandling:
    """The part of the consumer that classifies raw messages and dispatches tasks."""

    app: Any
    controller: Any
    on_task_message: set[Any]
    strategies: dict[str, Any]
    call_soon: Callable[..., Any]
    connection_errors: Any
    on_task_request: Callable[..., Any]
    timer: Any

    def update_strategies(self) -> None:
        """Set up each task's message handler (`Task.start_strategy`)."""
        custom = self.controller.strategies.update()
        for name, task in self.app.tasks.items():
            self.strategies[name] = custom.get(name) or task.start_strategy(self.app, self)

    def create_task_handler(
        self, promise: Callable[..., Any] = new_promise
    ) -> Callable[[Any], Any]:
        """Return a kombu message callback that runs the named task, subject to its ETA and rate
        limit. Other messages are logged and rejected.

        ``promise`` wraps the functions that acknowledge and reject the message.
        """

        def on_task_received(message: Any) -> Any:
            payload = None
            name = (message.headers or {}).get("task")
            if name is None:  # protocol 1, if it is a task at all
                try:
                    payload = message.decode()
                except Exception as error:
                    return self.on_decode_error(message, error)
                try:
                    name = payload["task"]
                except (KeyError, TypeError):
                    return self.on_unknown_message(payload, message)
            try:
                strategy = self.strategies[name]
            except KeyError as error:
                return self.on_unknown_task(payload, message, error)
            try:
                return strategy(
                    message,
                    payload,
                    promise(self.call_soon, (message.ack_log_error,)),
                    promise(self.call_soon, (message.reject_log_error,)),
                    self.on_task_message,
                )
            except (InvalidTaskError, KeyError, TypeError, ValueError) as error:
                return self.on_invalid_task(payload, message, error)

        return on_task_received

    def apply_eta_task(self, task: Any) -> None:
        """Run a request that was waiting for its ``eta`` or rate limit."""
        task_reserved(task)
        self.on_task_request(task)

    def _limit_task(self, request: Any, bucket: Any, tokens: float) -> None:
        """Run a request as soon as its rate limit allows, in arrival order."""
        if not bucket.contents and bucket.can_consume(tokens):
            self.apply_eta_task(request)
            return
        bucket.add((request, tokens))
        if len(bucket.contents) == 1:
            self._retry_later(bucket, tokens)

    _limit_post_eta = _limit_task

    def _retry_later(self, bucket: Any, tokens: float) -> None:
        self.timer.call_after(
            bucket.expected_time(tokens), self._run_allowed, (bucket,), priority=TIMER_PRIORITY
        )

    def _run_allowed(self, bucket: Any) -> None:
        """Run the waiting requests that the rate limit now allows."""
        while bucket.contents:
            request, tokens = bucket.contents[0]
            if not bucket.can_consume(tokens):
                self._retry_later(bucket, tokens)
                return
            bucket.pop()
            self.apply_eta_task(request)

    def on_decode_error(self, message: Any, exc: Exception) -> None:
        """Log and acknowledge an undecodable message, since no worker could read it."""
        logger.critical(
            "Cannot decode a message body: %r [type:%r encoding:%r headers:%s] body: %s",
            exc,
            message.content_type,
            message.content_encoding,
            message.headers,
            dump_body(message, message.body),
            exc_info=exc,
            extra={"redirected": True},
        )
        message.ack()

    def on_unknown_message(self, body: Any, message: Any) -> None:
        """Reject a message that is not a task, and send ``task_rejected``."""
        logger.warning("Rejected a message that is not a task: %s", dump_body(message, body))
        message.reject_log_error(logger, self.connection_errors)
        signals.task_rejected.send(sender=self, message=message, exc=None)

    def on_unknown_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Reject an unregistered task, and store `NotRegistered` as its result."""
        name, headers = str(exc.args[0]), message.headers or {}
        source = headers if "id" in headers else body or {}
        logger.error("Rejected a task that is not registered: %s[%s]", name, source.get("id"))
        message.reject_log_error(logger, self.connection_errors)
        request = Context(
            source, called_directly=False, chord=source.get("chord"), task=name, id=source.get("id")
        )
        failure = NotRegistered(name)
        self.app.backend.mark_as_failure(source.get("id"), failure, request=request)
        details = {"message": message, "exc": exc, "name": name, "id": source.get("id")}
        signals.task_unknown.send(sender=self, **details)

    def on_invalid_task(self, body: Any, message: Any, exc: Exception) -> None:
        """Reject a malformed task message, and send ``task_rejected``."""
        logger.error("Rejected an invalid task: %r: %s", exc, dump_body(message, body))
        message.reject_log_error(logger, self.connection_errors)
        signals.task_rejected.send(sender=self, message=message, exc=exc)
