"""Wait for results that are pushed by a subscription or by messages.

`AsyncBackendMixin` tracks the pending results. A `BaseResultConsumer` receives records and resolves
those results, and a drainer runs the consumer until a result is ready. Under gevent or eventlet,
one greenlet drains for all waiters.
"""

from __future__ import annotations

import logging
import threading
import time
from builtins import TimeoutError as TimedOut
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from importlib import import_module
from queue import Empty
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from kombu.utils.compat import detect_environment

from celery import states
from celery._bridge.results import fallback
from celery.exceptions import TimeoutError
from celery.result.bulk import read_together
from celery.result.timeouts import effective_timeout
from celery.utils.log import get_logger

from .waiting import EngineFallbackMixin

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("AsyncBackendMixin", "BaseResultConsumer", "Drainer", "register_drainer")

logger = get_logger(__name__)

E_CELERY_RESTART_REQUIRED = "Celery must be restarted because a shutdown signal was detected."
E_RETRY_LIMIT_EXCEEDED = """
Retry limit exceeded while trying to reconnect to the Celery result store backend.
""".strip()

drainers: dict[str, type[Drainer]] = {}


def register_drainer(name: str) -> Callable[[type[Drainer]], type[Drainer]]:
    """Register a drainer class for an environment: ``default``, ``eventlet`` or ``gevent``."""

    def register(cls: type[Drainer]) -> type[Drainer]:
        drainers[name] = cls
        return cls

    return register


@register_drainer("default")
class Drainer:
    """Runs a result consumer in the waiting thread."""

    def __init__(self, result_consumer: Any) -> None:
        self.result_consumer = result_consumer

    def start(self) -> None:
        """Start draining."""

    def stop(self) -> None:
        """Stop draining."""

    def drain_events_until(
        self,
        p: Any,
        timeout: float | None = None,
        interval: float = 1,
        on_interval: Callable[[], Any] | None = None,
        wait: Callable[..., Any] | None = None,
    ) -> Iterator[None]:
        """Receive until promise ``p`` is ready. Raises ``socket.timeout`` after ``timeout``."""
        wait = wait or self.result_consumer.drain_events
        started = time.monotonic()
        while not p.ready:
            left = None if timeout is None else timeout - (time.monotonic() - started)
            if left is not None and left <= 0:
                raise TimedOut
            try:
                self.wait_for(p, wait, timeout=interval if left is None else min(interval, left))
            except TimedOut:  # no message yet
                pass
            except OSError as error:
                logging.warning(  # noqa: LOG015  # Celery uses the root logger here
                    "Drainer: connection error during drain_events: %r", error
                )
                time.sleep(interval if left is None else min(interval, left))
            if on_interval is not None:
                on_interval()
            yield

    def wait_for(self, p: Any, wait: Callable[..., Any], timeout: float | None = None) -> None:
        """Receive once."""
        wait(timeout=timeout)

    def _event(self) -> Any:
        return threading.Event()


class greenletDrainer(Drainer):  # noqa: N801  # Celery's name
    """Runs a result consumer in one greenlet, shared by all waiters."""

    spawn: Any = None

    def __init__(self, result_consumer: Any) -> None:
        super().__init__(result_consumer)
        self._started, self._stopped, self._shutdown = (self._event() for _ in range(3))
        self._received = self._event()
        self._exc: BaseException | None = None
        self._greenlet: Any = None

    def run(self) -> None:
        """Receive until stopped. An error other than a connection error is raised in every
        waiter."""
        self._started.set()
        try:
            while not self._stopped.is_set():
                try:
                    self.result_consumer.drain_events(timeout=1)
                except TimedOut:  # no message yet
                    pass
                except OSError as error:
                    logging.warning(  # noqa: LOG015  # Celery uses the root logger here
                        "Drainer: connection error during drain_events: %r", error
                    )
                    time.sleep(1)
                self._wake_waiters()
        except Exception as error:
            self._exc = error
            raise
        finally:
            self._shutdown.set()
            self._wake_waiters()

    def _wake_waiters(self) -> None:
        event, self._received = self._received, self._event()
        event.set()

    def start(self) -> None:
        self._ensure_not_shut_down()
        if not self._started.is_set():
            self._greenlet = self.spawn(self.run)
            self._started.wait()

    def stop(self) -> None:
        self._stopped.set()
        self._shutdown.wait()

    def wait_for(self, p: Any, wait: Callable[..., Any], timeout: float | None = None) -> None:
        self.start()
        if not p.ready:
            self._received.wait(timeout=timeout)
        self._ensure_not_shut_down(p)

    def _ensure_not_shut_down(self, p: Any = None) -> None:
        if self._shutdown.is_set() and not (p is not None and p.ready):
            raise self._exc or Exception(E_CELERY_RESTART_REQUIRED)


@register_drainer("eventlet")
class eventletDrainer(greenletDrainer):  # noqa: N801  # Celery's name
    """Drains in an eventlet greenlet."""

    def spawn(self, func: Callable[[], Any]) -> Any:
        eventlet = import_module("eventlet")
        greenlet = eventlet.spawn(func)
        eventlet.sleep(0)
        return greenlet


@register_drainer("gevent")
class geventDrainer(greenletDrainer):  # noqa: N801  # Celery's name
    """Drains in a gevent greenlet."""

    def spawn(self, func: Callable[[], Any]) -> Any:
        gevent = import_module("gevent")
        greenlet = gevent.spawn(func)
        gevent.sleep(0)
        return greenlet

    def _event(self) -> Any:
        return import_module("gevent.event").Event()


class AsyncBackendMixin(EngineFallbackMixin):
    """Waits for results on backends that push them."""

    result_consumer: Any
    _pending_results: Any
    _pending_messages: Any
    _ensure_not_eager: Callable[[], None]
    meta_from_decoded: Callable[[dict[str, Any]], dict[str, Any]]

    # -- pending results ---------------------------------------------------------------------

    def add_pending_result(
        self, result: Any, weak: bool = False, start_drainer: bool = True
    ) -> Any:
        """Subscribe to a result that will be awaited."""
        if start_drainer:
            self.result_consumer.drainer.start()
        if not self._resolved_from_buffer(result):
            self._add_pending_result(result.id, result, weak=weak)
        return result

    def add_pending_results(self, results: Iterable[Any], weak: bool = False) -> list[Any]:
        """Subscribe to several results."""
        self.result_consumer.drainer.start()
        return [self.add_pending_result(each, weak=weak, start_drainer=False) for each in results]

    def _resolved_from_buffer(self, result: Any) -> bool:
        try:
            meta = self._pending_messages.take(result.id)
        except Empty:
            return False
        result._maybe_set_cache(meta)
        return True

    def _add_pending_result(self, task_id: str, result: Any, weak: bool = False) -> None:
        concrete, weak_results = self._pending_results
        if any(id(result) in each.get(task_id, ()) for each in (concrete, weak_results)):
            return
        if weak:
            weak_results.setdefault(task_id, WeakValueDictionary())[id(result)] = result
        else:
            concrete.setdefault(task_id, {})[id(result)] = result
        self.result_consumer.consume_from(task_id)

    def remove_pending_result(self, result: Any) -> Any:
        """Stop tracking a result."""
        self._remove_pending_result(result)
        self.on_result_fulfilled(result)
        return result

    def _remove_pending_result(self, result: Any) -> None:
        for waiting in self._pending_results:
            members = waiting.get(result.id)
            if members is not None:
                members.pop(id(result), None)
                if not members:
                    waiting.pop(result.id, None)

    def on_result_fulfilled(self, result: Any) -> None:
        """Unsubscribe from a ready result, unless another object still waits for the same task."""
        concrete, weak_results = self._pending_results
        if result.id not in concrete and result.id not in weak_results:
            self.result_consumer.cancel_for(result.id)

    # -- waiting -----------------------------------------------------------------------------

    def wait_for_pending(
        self,
        result: Any,
        callback: Callable[..., Any] | None = None,
        propagate: bool = True,
        **kwargs: Any,
    ) -> Any:
        """Wait for a result, then return its value or raise its error."""
        self._ensure_not_eager()
        poll = self._poller([result], kwargs.get("on_message"))
        for _ in self._wait_for_pending(result, **kwargs):
            poll()
        return result.maybe_throw(callback=callback, propagate=propagate)

    def _wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        on_interval: Callable[[], Any] | None = None,
        on_message: Callable[..., Any] | None = None,
        **kwargs: Any,
    ) -> Iterator[None]:
        timeout = effective_timeout(self, timeout)
        received: Iterator[None] = self.result_consumer._wait_for_pending(
            result, timeout=timeout, on_interval=on_interval, on_message=on_message, **kwargs
        )
        return received

    def _collect_into(self, result: Any, bucket: Any) -> None:
        """Append a result to ``bucket`` when it is ready."""
        self.result_consumer.buckets[id(result)] = bucket

    def iter_native(
        self, result: Any, no_ack: bool = True, **kwargs: Any
    ) -> Iterator[tuple[Any, Any]]:
        """Yield the id and record of each member of a result set, as it finishes."""
        self._ensure_not_eager()
        if kwargs.get("on_message") is None:
            read_together(result.results)
        bucket: deque[Any] = deque()
        for each in result.results:
            if getattr(each, "_cache", self) is None:
                self.add_pending_result(each)
            if getattr(each, "_cache", self) is None:
                self._collect_into(each, bucket)
            else:
                bucket.append(each)  # already ready, or a nested group that is joined later
        while bucket:
            yield self._pair(bucket.popleft())
        poll = self._poller(result.results, kwargs.get("on_message"))
        for _ in self._wait_for_pending(result, no_ack=no_ack, **kwargs):
            poll()
            while bucket:
                yield self._pair(bucket.popleft())
        while bucket:
            yield self._pair(bucket.popleft())

    def _poller(self, results: Iterable[Any], on_message: Any) -> Callable[[], None]:
        """A function that periodically polls for outcomes that were not pushed, because they came
        early or only the engine has them. It does not block on an unresponsive server."""
        schedule = fallback.Schedule()
        reads_backend = True

        def poll() -> None:
            nonlocal reads_backend
            if not self.asks_engine or not schedule.take_turn():
                return
            left = [each.id for each in results if getattr(each, "_cache", self) is None]
            # Read first, because workers write the backend first.
            ended = fallback.ended_among(self.app, left)
            if on_message is None:
                reads_backend = reads_backend and self.result_consumer.read_missed()
            else:  # a stored result must not overtake its updates
                reads_backend = reads_backend and self.result_consumer.check_server()
            for each in results:
                if getattr(each, "_cache", self) is None and each.id in ended:
                    meta = each._prefer_backend_record(ended[each.id])
                    if on_message is None or meta is ended[each.id]:
                        self.result_consumer.on_state_change({**meta, "task_id": each.id}, None)

        return poll

    def _pair(self, node: Any) -> tuple[Any, Any]:
        return (node.id, node._cache) if hasattr(node, "_cache") else (node.id, node.children)

    @property
    def is_async(self) -> bool:
        """Whether the backend pushes results."""
        return True


class BaseResultConsumer:
    """Receives records and resolves the pending results."""

    _connection_errors: tuple[type[BaseException], ...] = ()
    """The exception types that trigger a reconnect."""

    def __init__(
        self, backend: Any, app: Celery, accept: Any, pending_results: Any, pending_messages: Any
    ) -> None:
        self.backend = backend
        self.app = app
        self.accept = accept
        self._pending_results = pending_results
        self._pending_messages = pending_messages
        self.on_message: Callable[..., Any] | None = None
        self.buckets: dict[int, Any] = {}
        self.drainer = drainers[detect_environment()](self)

    # -- for subclasses ----------------------------------------------------------------------

    def start(self, initial_task_id: str, **kwargs: Any) -> None:
        """Connect, and subscribe to a task's records."""
        raise NotImplementedError

    def stop(self) -> None:
        """Disconnect."""

    def drain_events(self, timeout: float | None = None) -> None:
        """Receive the records that arrive within ``timeout``."""
        raise NotImplementedError

    def consume_from(self, task_id: str) -> None:
        """Subscribe to a task's records."""
        raise NotImplementedError

    def cancel_for(self, task_id: str) -> None:
        """Unsubscribe from a task's records."""
        raise NotImplementedError

    def expect_new(self, task_id: str) -> None:
        """Note that a subscribed task is not published yet, so all its records will be pushed."""

    def _reconnect(self) -> None:
        """Reconnect."""

    def check_server(self) -> bool:
        """Notice a server that no longer gets the results. Returns False if it does not answer."""
        return True

    def read_missed(self) -> bool:
        """Resolve the pending results that are already stored. Returns False if the server does not
        respond."""
        return True

    # -- connections -------------------------------------------------------------------------

    @contextmanager
    def reconnect_on_error(self) -> Iterator[None]:
        """Reconnect if the block loses the connection. Raises ``RuntimeError`` if that fails."""
        try:
            yield
        except self._connection_errors:
            self._reconnect_or_raise()

    def _reconnect_or_raise(self) -> None:
        try:
            self._reconnect()
        except self._connection_errors as error:
            logger.critical(E_RETRY_LIMIT_EXCEEDED)
            raise RuntimeError(E_RETRY_LIMIT_EXCEEDED) from error

    def _after_fork(self) -> None:
        self.buckets = {}
        self.on_message = None
        self.on_after_fork()

    def on_after_fork(self) -> None:
        """Called in a forked child, which must not use the parent's connection."""

    # -- receiving ---------------------------------------------------------------------------

    def drain_events_until(
        self,
        p: Any,
        timeout: float | None = None,
        on_interval: Callable[[], Any] | None = None,
    ) -> Iterator[None]:
        """Receive until promise ``p`` is ready."""
        return self.drainer.drain_events_until(p, timeout=timeout, on_interval=on_interval)

    def _wait_for_pending(
        self,
        result: Any,
        timeout: float | None = None,
        on_interval: Callable[[], Any] | None = None,
        on_message: Callable[..., Any] | None = None,
        **kwargs: Any,
    ) -> Iterator[None]:
        before, self.on_message = self.on_message, on_message
        try:
            self.on_wait_for_pending(result, timeout=timeout, **kwargs)
            for _ in self.drain_events_until(
                result.on_ready, timeout=timeout, on_interval=on_interval
            ):
                yield
        except TimedOut:
            raise TimeoutError("The operation timed out.") from None
        finally:
            self.on_message = before

    def on_wait_for_pending(self, result: Any, timeout: float | None = None, **kwargs: Any) -> None:
        """Called before each wait; for subclasses."""

    def on_out_of_band_result(self, message: Any) -> None:
        """Handle a record that arrived while waiting for another task."""
        self.on_state_change(message.payload, message)

    def on_state_change(self, meta: dict[str, Any], message: Any) -> None:
        """Resolve the results that wait for this record, or buffer it."""
        if self.on_message is not None:
            self.on_message(meta)
        if meta["status"] not in states.READY_STATES:
            return
        task_id = meta["task_id"]
        waiting = [
            result
            for each in self._pending_results
            for result in list(each.pop(task_id, {}).values())
        ]
        if not waiting:
            self._pending_messages.put(task_id, meta)
        for result in waiting:
            result._maybe_set_cache(meta)
            bucket = self.buckets.pop(id(result), None)
            if bucket is not None:
                bucket.append(result)
        if isinstance(self.drainer, greenletDrainer):
            time.sleep(0)  # let a waiting greenlet run
