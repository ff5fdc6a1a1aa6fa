"""The server's ``consumer_timeout``, which a client cannot ask for."""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

from amqp.exceptions import ConsumerCancelled

from taskmq import ConfigError
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.drivers.base import logger

from .queue_arguments import argument

__all__ = ["ConsumerTimeout", "timed_out_channel"]

DEFAULT = 1800.0
SHORTEST_USUAL = 295
"""RabbitMQ advises against less than five minutes."""
LEARNED = (
    "RabbitMQ took messages back after its consumer_timeout of %g s, and delivers them again. This "
    "worker returns waiting tasks before that from now on."
)
SHORTER = (
    " Running tasks may run twice, because it expected %g s: set "
    "broker_transport_options={'consumer_timeout': %g}."
)


def timed_out_channel(error: Exception) -> int | None:
    """The id of the channel whose consumer timeout an error may report.

    Since 4.3, RabbitMQ cancels the consumer if it can. Our consumer tags name their channel.
    """
    is_cancel = isinstance(error, ConsumerCancelled)
    found = re.search(r"taskmq-(\d+)-" if is_cancel else r"on channel (\d+) timed out", str(error))
    return int(found[1]) if found else None


def _seconds(value: Any) -> float:
    with suppress(TypeError, ValueError):
        if float(value) > 0:
            return float(value)
    raise ConfigError(
        "broker_transport_options['consumer_timeout'] must be a positive number of seconds, "
        f"got {value!r}"
    )


class ConsumerTimeout:
    """The configured value, until the server shows its own."""

    def __init__(self, app: CeleryApp) -> None:
        options = app.conf.broker_transport_options or {}
        self._is_configured = "consumer_timeout" in options
        self._configured = _seconds(options.get("consumer_timeout", DEFAULT))
        self._learned: float | None = None
        self._cancelled_at_age = 0

    @property
    def general(self) -> float:
        return self._learned or self._configured

    def of(self, queue: Any) -> float:
        own = argument(queue, "x-consumer-timeout")
        return float(min(own / 1000, self._learned or own)) if own else self.general

    def is_known(self, queue: Any) -> bool:
        return bool(self._is_configured or self._learned or argument(queue, "x-consumer-timeout"))

    def learn(self, error: Exception, age: int) -> None:
        """Note a timeout. ``age`` is the age of the oldest message on its channel."""
        value: float = max(1, age)  # 4.3 does not report the value
        if named := re.search(r"Timeout value used: ([1-9]\d*) ms", str(error)):
            value = int(named[1]) / 1000
        elif isinstance(error, ConsumerCancelled):
            # Deleting a queue cancels its consumers too, but hardly twice at the same age.
            previous, self._cancelled_at_age = self._cancelled_at_age, age
            if age < SHORTEST_USUAL and not (previous and abs(age - previous) <= 2):
                return
        if self._learned is None or value < self._learned:
            advice = SHORTER % (self.general, value) if value < self.general else ""
            logger.warning("%s%s", LEARNED % value, advice)
            self._learned = value
