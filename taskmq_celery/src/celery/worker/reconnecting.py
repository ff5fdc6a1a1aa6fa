"""Log connection errors while reconnecting to the broker, and decide when to give up."""

from __future__ import annotations

from typing import Any

from celery.platforms import EX_FAILURE
from celery.utils.log import get_logger

__all__ = ("NO_RETRY", "RetryLogger", "stop_if_out_of_retries")

logger = get_logger("celery.worker.consumer.consumer")

CANNOT_CONNECT = "consumer: Cannot connect to %s: %s.\n%s\n"
NO_RETRY = (
    "Cannot connect to %s: %s. Retrying to establish a connection to the message broker after a "
    "connection loss has been disabled (app.conf.%s=False). Shutting down..."
)
NEXT_FAILOVER = "Will retry using next failover."
RETRY_IN = "Trying again in {:.2f} seconds... ({})"
OUT_OF_RETRIES = "Cannot connect to %s: %s. Shutting down (broker_connection_max_retries=%s)."
BACKOFF_STEP, BACKOFF_STEPS = 2, 16
"""kombu waits 2 s before its first retry and 2 s longer before each next one, up to 32 s."""


class RetryLogger:
    """A kombu ``errback`` that logs and counts failed connection attempts."""

    def __init__(self, connection: Any, max_retries: int | None) -> None:
        self.connection, self.max_retries = connection, max_retries
        self.count = 0

    def __call__(self, error: BaseException, interval: float) -> None:
        next_step = NEXT_FAILOVER
        if interval:
            self.count += 1
            tries = f"{self.count}/{self.max_retries}" if self.max_retries else self.count
            next_step = RETRY_IN.format(interval, tries)
        logger.error(CANNOT_CONNECT, self.connection.as_uri(), one_line(error), next_step)


def stop_if_out_of_retries(consumer: Any, error: Exception, seconds: float) -> None:
    """Stop a worker that lost its Redis broker ``seconds`` ago, if the settings say so.

    The engine reconnects more often than kombu, so ``broker_connection_max_retries`` counts as
    the time that kombu's retries would take. Without that setting the worker never gives up.
    """
    app, conf = consumer.app, consumer.app.conf
    max_retries = conf.broker_connection_max_retries
    if consumer.closing:
        return
    if not conf.broker_connection_retry:
        line, detail = NO_RETRY, "broker_connection_retry"
    elif (
        max_retries
        and conf.value_set_for("broker_connection_max_retries")
        and seconds >= _backoff(max_retries)
    ):
        line, detail = OUT_OF_RETRIES, max_retries
    else:
        return
    logger.critical(line, app.connection_for_read().as_uri(), one_line(error), detail)
    consumer.controller.stop(exitcode=EX_FAILURE)


def _backoff(retries: float) -> float:
    """The total seconds that kombu waits over this many retries."""
    growing = min(retries, BACKOFF_STEPS)
    return BACKOFF_STEP * (growing * (growing + 1) / 2 + (retries - growing) * BACKOFF_STEPS)


def one_line(error: BaseException) -> str:
    return " ".join(str(error).split()) or type(error).__name__
