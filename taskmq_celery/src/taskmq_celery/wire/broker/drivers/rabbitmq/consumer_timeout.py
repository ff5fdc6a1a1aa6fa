"""The server's ``consumer_timeout``, which a client cannot ask for."""

from __future__ import annotations

import re

from amqp.exceptions import ConsumerCancelled

from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.drivers.base import logger
from taskmq_celery.wire.broker.options import seconds_option

__all__ = ["ConsumerTimeout"]

DEFAULT = 1800.0
SHORTEST_USUAL = 295
"""RabbitMQ advises against less than five minutes."""
LEARNED = (
    "RabbitMQ took messages back after its consumer_timeout of %g s. This worker renews them "
    "earlier from now on. To do so from the start, set "
    "broker_transport_options={'consumer_timeout': %g}."
)


class ConsumerTimeout:
    """The configured value, until the server shows a shorter one."""

    def __init__(self, app: CeleryApp) -> None:
        self._app = app
        self._configured = seconds_option(app.conf, "consumer_timeout", DEFAULT)
        self._learned = 86_400.0
        self._cancelled_at_age = 0

    def of(self, queue: str) -> float:
        own = (self._app.amqp.queues[queue].queue_arguments or {}).get("x-consumer-timeout")
        return float(min(own / 1000 if own else self._configured, self._learned))

    def learn(self, error: Exception, age: int) -> bool:
        """Return whether an error was the consumer timeout. ``age`` is the age of the oldest held
        message.

        Since 4.3, RabbitMQ does not report the value, and cancels the consumer if it can.
        """
        if named := re.search(r"Timeout value used: (-?\d+) ms", str(error)):
            self._learned = int(named[1]) / 1000 if int(named[1]) > 0 else max(1, age)
        elif isinstance(error, ConsumerCancelled) and age:
            # Deleting a queue cancels its consumers too, but hardly twice at the same age.
            previous, self._cancelled_at_age = self._cancelled_at_age, age
            if age < SHORTEST_USUAL and not (previous and abs(age - previous) <= 2):
                return False
            self._learned = age
        else:
            return False
        logger.warning(LEARNED, self._learned, self._learned)
        return True
