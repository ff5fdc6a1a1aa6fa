"""Log connection errors while reconnecting to the broker, and decide when to give up."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from celery.exceptions import WorkerShutdown
from celery.platforms import EX_FAILURE
from celery.utils.log import get_logger
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.mode import awaits_lua_probe, broker_of
from taskmq_celery.wire.scripting import detect

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("NO_RETRY", "RetryLogger", "stop_if_out_of_retries", "wait_for_broker")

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


def wait_for_broker(app: Celery, between_tries: Callable[[], object]) -> None:
    """Return when the broker answers at a worker's start. Raises `WorkerShutdown` if it does not
    and ``broker_connection_retry_on_startup`` forbids retries."""
    _connect_once(app, between_tries)
    while awaits_lua_probe(app.conf) and detect(app, now=True) == "unknown":
        logger.warning("Redis has not said whether it runs Lua scripts; asking again")
        time.sleep(1)
        between_tries()
        _connect_once(app, between_tries)


def _connect_once(app: Celery, between_tries: Callable[[], object]) -> None:
    conf = app.conf
    retry = conf.broker_connection_retry_on_startup
    name = "broker_connection_retry_on_startup"
    if retry is None:
        retry, name = conf.broker_connection_retry, "broker_connection_retry"
    if retry and broker_of(conf).needs_connection_retries:
        max_retries = conf.broker_connection_max_retries
        with app.connection_for_read() as connection:
            tries = RetryLogger(connection, max_retries)
            connection.ensure_connection(tries, max_retries, callback=between_tries)
    if retry or not carries_control(conf.broker_read_url):
        return
    with app.connection_for_read() as connection:
        try:
            connection.connect()
        except connection.recoverable_connection_errors as error:
            logger.critical(NO_RETRY, connection.as_uri(), error, name)
            raise WorkerShutdown(EX_FAILURE) from error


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
