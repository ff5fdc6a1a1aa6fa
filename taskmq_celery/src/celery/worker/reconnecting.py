"""Log connection errors while reconnecting to the broker, and decide when to give up."""

from __future__ import annotations

from typing import Any

from celery.platforms import EX_FAILURE
from celery.utils.log import get_logger

__all__ = ("NO_RETRY", "Tries", "stop_if_out_of_retries")

logger = get_logger("celery.worker.consumer.consumer")

CANNOT_CONNECT = "consumer: Cannot connect to %s: %s.\n%s\n"
NO_RETRY = (
    "Cannot connect to %s: %s. Retrying to establish a connection to the message broker after a "
    "connection loss has been disabled (app.conf.%s=False). Shutting down..."
)
NEXT = "Will retry using next failover."
AGAIN = "Trying again in {:.2f} seconds... ({})"
OUT_OF_RETRIES = "Cannot connect to %s: %s. Shutting down (broker_connection_max_retries=%s)."
BACKOFF_STEP, BACKOFF_STEPS = 2, 16
"""kombu waits 2 s before its first retry and 2 s longer before each next one, up to 32 s."""


class Tries:
    """Told of each try that fails (kombu's ``errback``), it writes one line; ``most``: how many
    there will be, if that is limited."""

    def __init__(self, connection: Any, most: int | None) -> None:
        self.connection, self.most = connection, most
        self.count = 0

    def __call__(self, error: BaseException, interval: float) -> None:
        then = NEXT
        if interval:
            self.count += 1
            tries = f"{self.count}/{self.most}" if self.most else self.count
            then = AGAIN.format(interval, tries)
        logger.error(CANNOT_CONNECT, self.connection.as_uri(), one_line(error), then)


def stop_if_out_of_retries(consumer: Any, error: Exception, seconds: float) -> None:
    """Stop a worker that lost its Redis broker ``seconds`` ago, if the settings say so.

    The engine reconnects more often than kombu, so ``broker_connection_max_retries`` counts as
    the time that kombu's retries would take. Without that setting the worker never gives up.
    """
    app, conf = consumer.app, consumer.app.conf
    most = conf.broker_connection_max_retries
    if consumer.closing:
        return
    if not conf.broker_connection_retry:
        line, detail = NO_RETRY, "broker_connection_retry"
    elif most and conf.value_set_for("broker_connection_max_retries") and seconds >= _backoff(most):
        line, detail = OUT_OF_RETRIES, most
    else:
        return
    logger.critical(line, app.connection_for_read().as_uri(), one_line(error), detail)
    consumer.controller.stop(exitcode=EX_FAILURE)


def _backoff(retries: float) -> float:
    """The seconds that kombu waits in all for so many retries."""
    growing = min(retries, BACKOFF_STEPS)
    return BACKOFF_STEP * (growing * (growing + 1) / 2 + (retries - growing) * BACKOFF_STEPS)


def one_line(error: BaseException) -> str:
    return " ".join(str(error).split()) or type(error).__name__
