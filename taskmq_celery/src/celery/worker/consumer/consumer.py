"""The sender of the signals about arriving messages: ``worker_ready``, ``task_received``."""

from __future__ import annotations

import os
import warnings
from collections import defaultdict
from collections.abc import Callable
from functools import cached_property, partial
from typing import Any, ClassVar

from kombu.utils.limits import TokenBucket

from celery import bootsteps
from celery.bootsteps import CLOSE, TERMINATE
from celery.exceptions import CPendingDeprecationWarning
from celery.platforms import EX_FAILURE
from celery.utils.functional import noop
from celery.utils.log import get_logger
from celery.utils.nodenames import gethostname
from celery.utils.time import rate
from celery.worker.eventloop import EventLoop
from celery.worker.reconnecting import RetryLogger
from celery.worker.state import (
    active_requests,
    added_to,
    requests,
    reserved_requests,
    scheduled_requests,
    successful_requests,
)
from taskmq_celery.configuration.broker_urls import carries_control

from .messages import MessageHandling, dump_body
from .step_messages import COLLECT_SOCKET_TIMEOUT, ClosingError, StepMessages
from .task_consumer import QoS, TaskConsumer

__all__ = ("COLLECT_SOCKET_TIMEOUT", "Consumer", "dump_body")

logger = get_logger(__name__)

CONNECTION_RETRY = "consumer: Connection to broker lost. Trying to re-establish the connection..."

CANCEL_TASKS_BY_DEFAULT = (
    "tasks with acks_late keep running when the broker connection is lost, and run twice because "
    "their messages are redelivered: to cancel them, as Celery 6 will, set "
    "worker_cancel_long_running_tasks_on_connection_loss"
)


class Consumer(MessageHandling):
    """The object that signals and custom consumer steps receive. The engine itself consumes the
    worker's tasks.

    ``on_task_request`` is called with each runnable request that the application consumed itself
    (`create_task_handler`). ``init_callback`` is called once with the consumer, before the first
    task. The worker's options are passed to the steps.
    """

    class Blueprint(bootsteps.Blueprint):
        """The consumer's bootsteps."""

        name = "Consumer"
        default_steps: ClassVar[set[Any]] = {
            f"celery.worker.consumer:{name}"
            for name in (
                "Connection",
                "Mingle",
                "Events",
                "Gossip",
                "Heart",
                "Control",
                "Tasks",
                "Agent",
            )
        }

    Strategies = dict
    _task_buckets: Any = None
    _timer: Any = None
    _connection_errors: Any = None
    _pending_operations: tuple[()] = ()
    """Always empty: operations run immediately instead of waiting for the connection."""

    _is_receiving: Callable[[], bool] | None = None
    """Whether the task consumer is connected. The `Tasks` step sets it."""
    _queue_consumer: Any = None
    """The task consumer, on a broker where it has a thread. The `Tasks` step sets it."""
    _stuck_after: float | None = None
    """The value of ``--stuck-after``."""

    def __init__(
        self,
        on_task_request: Callable[..., Any],
        init_callback: Callable[..., Any] = noop,
        hostname: str | None = None,
        pool: Any = None,
        app: Any = None,
        timer: Any = None,
        controller: Any = None,
        hub: Any = None,
        amqheartbeat: float | None = None,
        worker_options: dict[str, Any] | None = None,
        disable_rate_limits: bool = False,
        initial_prefetch_count: int = 2,
        prefetch_multiplier: int | None = 1,
        **kwargs: Any,
    ) -> None:
        self.app, self.controller = app, controller
        self.hostname = hostname or gethostname()
        self.pid = os.getpid()
        self.pool, self.hub, self._timer = pool, hub, timer
        self.on_task_request = on_task_request
        self.on_task_message: set[Any] = set()
        """Callbacks that receive the request of every arriving task."""
        self.init_callback: Callable[..., Any] | None = init_callback
        self.amqheartbeat = app.conf.broker_heartbeat if amqheartbeat is None else amqheartbeat
        self.disable_rate_limits = disable_rate_limits
        self.initial_prefetch_count = initial_prefetch_count
        self.prefetch_multiplier = prefetch_multiplier
        self.event_dispatcher: Any = None
        self.closing = False
        """Whether a shutdown was requested. Set by signal handlers."""
        self.opened: Any = None
        """`connection`, if it is open."""
        self.first_connection_attempt = True
        self._is_ready = False
        self._step_messages: StepMessages | None = None
        self.task_consumer: Any = TaskConsumer(self)
        self.qos: Any = QoS(self)
        self.steps: list[Any] = []
        self.blueprint = self.Blueprint(steps=app.steps["consumer"], on_close=self.on_close)
        self.blueprint.apply(self, **{**(worker_options or {}), **kwargs})

    # -- lifecycle ---------------------------------------------------------------------------

    def start(self) -> None:
        """Start the steps and signal readiness, unless already closed. A step that fails to start
        stops the worker."""
        if self.closing or self.blueprint.state in (CLOSE, TERMINATE):
            return
        try:
            self.blueprint.start(self)
        except ClosingError:
            return
        except Exception as error:
            logger.critical("Unrecoverable error: %r", error, exc_info=True)
            self.controller.stop(exitcode=EX_FAILURE)
            return
        if getattr(self.controller, "exitcode", None) != EX_FAILURE:
            self.on_ready()
            self._is_ready = self.controller is None or self.controller.runs
            self._start_draining()

    def on_ready(self) -> None:
        """Call `init_callback` once, just before the first task."""
        callback, self.init_callback = self.init_callback, None
        if callback is not None:
            callback(self)

    def on_close(self) -> None:
        """Drop the unstarted requests that the application consumed itself, since the broker
        redelivers them. Running ones continue."""
        for request in list(scheduled_requests):
            entry = getattr(request, "_eta_timer_entry", None)
            if entry is not None:
                try:
                    self.timer.cancel(entry)
                except Exception as error:  # a custom timer can raise anything
                    logger.warning("Could not cancel the timer of %s: %r", request.id, error)
            scheduled_requests.discard(request)
            _forget_unless_active(request)
        for request in added_to(reserved_requests):
            _forget_unless_active(request)
        for bucket in filter(None, self.task_buckets.values()):
            bucket.clear_pending()

    def stop(self) -> None:
        """Stop the steps in reverse order."""
        self._stop_draining()
        self.blueprint.stop(self)

    def terminate(self) -> None:
        """Terminate the steps without waiting for them."""
        self._stop_draining()
        self.blueprint.stop(self, terminate=True)

    def shutdown(self) -> None:
        """Let the steps release their remaining resources, including the connection."""
        self._stop_draining()
        self.blueprint.send_all(self, "shutdown", "shutting down", propagate=False)

    def register_with_event_loop(self, hub: Any) -> None:
        """Call ``register_with_event_loop`` on each step."""
        self.blueprint.send_all(self, "register_with_event_loop", "hub.register", args=(hub,))

    def cancel_active_requests(self) -> None:
        """Cancel the running requests that the application consumed itself.

        Unacknowledged late-ack requests are redelivered by the broker, and early-ack ones are
        reported as retries. Successful and acknowledged late-ack requests are left alone.
        """
        for request in added_to(active_requests):
            if request.id in successful_requests:
                continue
            if not request.task.acks_late:
                request.cancel(self.pool, emit_retry=True)
            elif not request.acknowledged:
                request.cancel(self.pool, emit_retry=False)

    @property
    def timer(self) -> Any:
        """The worker's timer, unless another was given."""
        return self.controller.timer if self._timer is None else self._timer

    @timer.setter
    def timer(self, timer: Any) -> None:
        self._timer = timer

    # -- the connection ----------------------------------------------------------------------

    @property
    def connection(self) -> Any:
        """The broker connection for consumer steps, opened on first use. Tasks arrive over the
        engine's connection."""
        if self.opened is None:
            self.connection = self.connect()
        return self.opened

    @connection.setter
    def connection(self, connection: Any) -> None:
        self.opened = connection
        self._start_draining()

    @cached_property
    def conninfo(self) -> Any:
        """An unopened connection, for the broker's address and transport."""
        return self.app.connection_for_read()

    @cached_property
    def channel_errors(self) -> Any:
        """The exception types that signal a closed channel."""
        return self.conninfo.channel_errors if self.connection_errors else ()

    def connect(self) -> Any:
        """Open a new broker connection, which the caller owns. Client errors propagate."""
        return self.ensure_connected(self.connection_for_read(heartbeat=self.amqheartbeat))

    def connection_for_read(self, heartbeat: float | None = None) -> Any:
        """An unopened connection for consuming."""
        return self.app.connection_for_read(heartbeat=heartbeat)

    def connection_for_write(self, url: str | None = None, heartbeat: float | None = None) -> Any:
        """An unopened connection for publishing."""
        return self.app.connection_for_write(url, heartbeat=heartbeat)

    def ensure_connected(self, conn: Any) -> Any:
        """Open ``conn`` if necessary, and return it.

        The first attempt follows ``broker_connection_retry_on_startup`` if it is set, and all
        others ``broker_connection_retry``. Without retries the client's error propagates; after
        ``broker_connection_max_retries``, kombu's ``OperationalError`` is raised.
        """
        conf, first = self.app.conf, self.first_connection_attempt
        self.first_connection_attempt = False
        on_startup = conf.broker_connection_retry_on_startup if first else None
        if not (conf.broker_connection_retry if on_startup is None else on_startup):
            conn.connect()
            return conn
        maximum = conf.broker_connection_max_retries
        conn.ensure_connection(RetryLogger(conn, maximum), maximum, callback=self._raise_if_closing)
        return conn

    def _raise_if_closing(self) -> None:
        if self.closing:
            raise ClosingError

    @property
    def connection_errors(self) -> Any:
        """The exception types that signal a lost connection."""
        if self._connection_errors is not None:
            return self._connection_errors
        if not carries_control(self.app.conf.broker_read_url):
            return ()  # a job store, not a kombu broker
        return self.conninfo.connection_errors

    @connection_errors.setter
    def connection_errors(self, errors: Any) -> None:
        self._connection_errors = errors

    def on_connection_error_after_connected(self, exc: BaseException) -> None:
        """Called when remote control or the consumer steps lose their connection, before they
        reconnect.

        The engine's tasks continue, because it has a separate connection. Late-ack requests that
        the application consumed itself are cancelled if
        ``worker_cancel_long_running_tasks_on_connection_loss`` is set.
        """
        logger.warning("%s (%r)", CONNECTION_RETRY, exc)
        logger.debug("Connection error: %r", exc, exc_info=exc)
        unacknowledged = [
            request
            for request in added_to(active_requests)
            if request.task.acks_late and not request.acknowledged
        ]
        if not self.app.conf.worker_cancel_long_running_tasks_on_connection_loss:
            if unacknowledged:
                warnings.warn(CANCEL_TASKS_BY_DEFAULT, CPendingDeprecationWarning, stacklevel=2)
            return
        for request in unacknowledged:
            try:
                request.cancel(self.pool)
            except Exception as error:  # possibly caused by the lost connection
                logger.warning("Could not end %s: %r", request, error)

    def _start_draining(self) -> None:
        """Deliver the messages of `connection`, once it is open and the worker is ready."""
        is_needed = self._is_ready and self.opened is not None and not self.closing
        if is_needed and self._step_messages is None:
            self._step_messages = StepMessages(self)

    def _stop_draining(self) -> None:
        self.closing = True
        messages, self._step_messages = self._step_messages, None
        if messages is not None:
            messages.join()

    # -- queues ------------------------------------------------------------------------------

    def add_task_queue(
        self,
        queue: Any,
        exchange: str | None = None,
        exchange_type: str | None = None,
        routing_key: str | None = None,
        **options: Any,
    ) -> None:
        """Start consuming from a declared queue, or from a new one with these properties. Raises
        ``ValueError`` for an empty name."""
        queues, controller = self.app.amqp.queues, self.controller
        name = getattr(queue, "name", queue)
        if not name:
            raise ValueError("a queue needs a name")
        known = queues.aliases.get(name) or queues.get(name)
        if known is None and queue is name:
            properties = {
                "exchange": exchange or name,
                "exchange_type": exchange_type or "direct",
                "routing_key": routing_key,
            }
            known = queues.select_add(name, **properties, **options)
        else:
            known = queues.select_add(known or queue)
        if known.name not in controller.consumed:
            controller.consume({**controller.consumed, known.name: known})
            logger.info("Started consuming from %s", name)

    def cancel_task_queue(self, queue: Any) -> None:
        """Stop consuming from a queue, given by name or alias."""
        queues, controller = self.app.amqp.queues, self.controller
        given = getattr(queue, "name", queue)
        name = queues.aliases[given].name if given in queues.aliases else given
        logger.info("Canceling queue %s", given)
        queues.deselect([name])
        if isinstance(self.task_consumer, TaskConsumer):
            self.task_consumer.forget(name)
        controller.consume({k: v for k, v in controller.consumed.items() if k != name})

    def call_soon(self, p: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        """Call a function on the hub; immediately if there is none. Thread-safe."""
        if isinstance(self.hub, EventLoop):
            return self.hub.call_soon(partial(p, *args, **kwargs))
        return p(*args, **kwargs)

    @property
    def max_prefetch_count(self) -> int:
        """The maximum number of tasks that the worker holds, including running ones."""
        maximum: int = self.controller.max_held()
        return maximum

    # -- rate limits -------------------------------------------------------------------------

    def reset_rate_limits(self) -> None:
        """Apply every task's current ``rate_limit``."""
        self._task_buckets = None
        self.controller.limit_rates()

    @property
    def task_buckets(self) -> Any:
        """Each task's token bucket or ``None``, for messages that the application consumes itself.
        The engine limits the rate of its own jobs."""
        if self._task_buckets is None:
            tasks = self.app.tasks.items()
            self._task_buckets = defaultdict(lambda: None)
            self._task_buckets.update((name, self.bucket_for_task(task)) for name, task in tasks)
        return self._task_buckets

    @task_buckets.setter
    def task_buckets(self, value: Any) -> None:
        self._task_buckets = value

    def bucket_for_task(self, type: Any) -> Any:
        """A token bucket for the task's ``rate_limit``, or ``None`` if it has none."""
        limit = rate(getattr(type, "rate_limit", None))
        return TokenBucket(limit, capacity=1) if limit else None

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.hostname} ({self.controller.state_name})>"


def _forget_unless_active(request: Any) -> None:
    """Remove a request from the worker's state, unless it is running."""
    if request not in active_requests:
        reserved_requests.discard(request)
        requests.pop(request.id, None)
