"""The bootstep through which workers exchange events."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial
from heapq import heappush
from typing import TYPE_CHECKING, Any, ClassVar

from kombu.messaging import Consumer
from kombu.mixins import ConsumerMixin

from celery import bootsteps
from celery._bridge.supervision import SupervisedThread
from celery.utils.log import get_logger
from celery.utils.objects import Bunch
from celery.worker.eventloop import on_hub
from taskmq.base.late_binding import monotonic
from taskmq_celery.configuration.broker_urls import carries_control

from .mingle import Mingle

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Gossip",)

logger = get_logger(__name__)

MAX_ELECTIONS = 1000
"""The maximum number of open elections that are remembered."""

GOSSIP = "celery.worker.consumer.gossip"
STEP_NAMES = {f"{GOSSIP}:Gossip", f"{GOSSIP}.Gossip", "celery.worker.consumer:Gossip"}
"""The names under which a step can require `Gossip`."""


class Gossip(bootsteps.ConsumerStep):
    """``consumer.gossip``: tracks the other workers and holds elections.

    >>> class Resize(bootsteps.StartStopStep):
    ...     requires = ("celery.worker.consumer.gossip:Gossip",)
    ...
    ...     def start(self, c):
    ...         c.gossip.on.node_join.add(self.on_change)
    ...         c.gossip.on.node_leave.add(self.on_change)
    ...         c.gossip.on.node_lost.add(self.on_change)
    ...
    ...     def on_change(self, worker):
    ...         print(len(list(self.c.gossip.state.alive_workers())))

    It listens from startup if a custom step requires it, and otherwise from the first election on.
    It needs a broker with broadcasts. ``--without-gossip`` disables it.
    """

    label = "Gossip"
    requires = (Mingle,)
    compatible_transports: ClassVar[set[str]] = {"amqp", "redis", "taskmq"}

    def __init__(
        self,
        c: Any,
        without_gossip: bool = False,
        interval: float = 5.0,
        heartbeat_interval: float | None = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(c, **kwargs)
        self.app, self.hostname = c.app, c.hostname
        self.full_hostname = f"{c.hostname}.{c.pid}"
        self.interval, self.heartbeat_interval = interval, heartbeat_interval or 2.0
        self.enabled = not without_gossip and self.compatible_transport(c.app)
        self.can_elect = self.enabled
        self._consumer = c
        self._cluster_known_at: float | None = None
        c.gossip = self
        self.on: Any = Bunch(node_join=set(), node_leave=set(), node_lost=set())
        """Callbacks that receive a `celery.events.state.Worker` when it joins, leaves or misses its
        heartbeats."""
        self.election_handlers: dict[str, Callable[[Any], Any]] = {"task": self.call_task}
        """The handlers by topic. The elected worker calls one with the requested action."""
        self._tref: Any = None
        self._requests: dict[str, list[tuple[int, str, str, Any]]] = defaultdict(list)
        self._replies: dict[str, set[str]] = defaultdict(set)
        if not self.enabled:
            return
        self.timer = c.timer
        self.dispatcher = c.event_dispatcher
        self.state = c.app.events.State(
            on_node_join=self.on_node_join,
            on_node_leave=self.on_node_leave,
            max_tasks_in_memory=1,
        )
        """The cluster's workers, built from their events (`celery.events.state.State`)."""
        self.receiver: Any = None

    def include_if(self, parent: Any) -> bool:
        """Listening to every other worker is costly: only do it if a step needs it."""
        self.enabled = self.enabled and _is_required(self.app)
        return self.enabled

    def compatible_transport(self, app: Celery) -> bool:
        """Whether the broker can broadcast worker events."""
        if not carries_control(app.conf.broker_read_url):
            return False
        driver: str = app.connection_for_read().transport.driver_type
        return driver in self.compatible_transports

    # -- lifecycle ---------------------------------------------------------------------------

    def get_consumers(self, channel: Any) -> list[Any]:
        """A consumer of worker events, on a queue private to this worker."""
        self.register_timer()
        self.receiver = self.app.events.Receiver(
            channel,
            routing_key="worker.#",
            queue_ttl=self.heartbeat_interval,
        )
        return [
            Consumer(
                channel,
                queues=[self.receiver.queue],
                on_message=self._receive,
                no_ack=True,
                accept=self.receiver.accept,
            )
        ]

    def _receive(self, message: Any) -> None:
        # Timestamps are epoch seconds: shifted, a worker in another zone would look dead.
        prepare = partial(self.receiver.event_from_message, localize=False)
        on_hub(self.app, self.hostname, partial(self.on_message, prepare, message))

    def start(self, c: Any) -> None:
        super().start(c)
        self.dispatcher = c.event_dispatcher

    def stop(self, c: Any) -> None:
        if self._tref is not None:
            self._tref.cancel()
        super().stop(c)

    def shutdown(self, c: Any) -> None:
        if self._tref is not None:
            self._tref.cancel()
        super().shutdown(c)

    def register_timer(self) -> None:
        """Check for lost workers every `interval` seconds."""
        if self._tref is not None:
            self._tref.cancel()
        self._tref = self.timer.call_repeatedly(self.interval, self.periodic)

    def periodic(self) -> None:
        """Remove and report the workers whose heartbeats have stopped."""
        for name, worker in list(self.state.workers.items()):
            if not worker.alive:
                self.state.workers.pop(name, None)
                self.on_node_lost(worker)

    # -- membership --------------------------------------------------------------------------

    def on_message(self, prepare: Callable[[Any], Any], message: Any) -> None:
        """Handle a worker event. ``prepare`` turns the payload into its type and fields."""
        kind = message.delivery_info["routing_key"]
        if "worker" not in kind:
            return
        _, event = prepare(message.payload)
        handlers = {"worker-elect": self.on_elect, "worker-elect-ack": self.on_elect_ack}
        handlers.get(event["type"], self._on_event)(event)

    def _on_event(self, event: Any) -> None:
        if event.get("hostname") == self.hostname:
            self.app.clock.forward()
        else:
            self.state.event(event)

    def on_node_join(self, worker: Any) -> None:
        logger.debug("%s joined the party", worker.hostname)
        self._notify(self.on.node_join, worker)

    def on_node_leave(self, worker: Any) -> None:
        logger.debug("%s left", worker.hostname)
        self._notify(self.on.node_leave, worker)

    def on_node_lost(self, worker: Any) -> None:
        logger.info("missed heartbeat from %s", worker.hostname)
        self._notify(self.on.node_lost, worker)

    def _notify(self, functions: set[Callable[[Any], Any]], worker: Any) -> None:
        for function in list(functions):
            try:
                function(worker)
            except Exception as error:
                logger.exception("Ignored error from handler %r: %r", function, error)

    # -- elections ---------------------------------------------------------------------------

    def election(self, id: str, topic: str, action: Any = None) -> None:
        """Start an election. The worker whose request is first by the logical clock passes
        ``action`` to its handler for ``topic``."""
        if self.enabled:
            self._request_election(id, topic, action)
            return
        if self._cluster_known_at is None:
            # By then every worker that got the command listens, and has sent a heartbeat.
            self._cluster_known_at = monotonic() + 2 * self.heartbeat_interval
            self.dispatcher = self._consumer.event_dispatcher
            listener = _Listener(self, self._consumer)
            SupervisedThread(listener.run, "celery-gossip").start()
        delay = max(0.0, self._cluster_known_at - monotonic())
        self.timer.call_after(delay, self._request_election, (id, topic, action))

    def _request_election(self, id: str, topic: str, action: Any) -> None:
        self._replies[id] = set()
        self.dispatcher.send("worker-elect", id=id, topic=topic, action=action, cver=1)

    def on_elect(self, event: Any) -> None:
        """Record and acknowledge an election request."""
        try:
            id_, topic, action = event["id"], event["topic"], event["action"]
            place = event["clock"], f"{event['hostname']}.{event['pid']}"
        except KeyError as error:
            logger.exception("election request missing field %s", error)
            return
        heappush(self._requests[id_], (*place, topic, action))
        if len(self._requests) > MAX_ELECTIONS:  # other workers' elections are never closed here
            self._requests.pop(next(iter(self._requests)))
        self.dispatcher.send("worker-elect-ack", id=id_)

    def on_elect_ack(self, event: Any) -> None:
        """Record an acknowledgement, and decide the election once all live workers have sent
        one."""
        id_ = event["id"]
        if id_ not in self._replies:
            return  # another worker's election
        self._replies[id_].add(event["hostname"])
        alive = {worker.hostname for worker in self.state.alive_workers()} | {self.hostname}
        if not alive <= self._replies[id_]:
            return
        _, leader, topic, action = self._requests.pop(id_)[0]
        del self._replies[id_]
        if leader != self.full_hostname:
            logger.info("node %s elected for %r", leader, id_)
            return
        logger.info("I won the election %r", id_)
        handler = self.election_handlers.get(topic)
        if handler is None:
            logger.error("Unknown election topic %r", topic)
        else:
            handler(action)

    def call_task(self, task: Any) -> None:
        """Send a task, given as a signature or its dict form."""
        try:
            self.app.signature(task).apply_async()
        except Exception as error:
            logger.exception("Could not call task: %r", error)


class _Listener(ConsumerMixin):
    """Feeds a `Gossip` step that was not started. It has its own connection, and reconnects."""

    def __init__(self, gossip: Gossip, consumer: Any) -> None:
        self._gossip, self._consumer = gossip, consumer
        self.connection = consumer.connection_for_read(heartbeat=consumer.amqheartbeat)

    def get_consumers(self, _: Any, channel: Any) -> list[Any]:
        return self._gossip.get_consumers(channel)

    def on_iteration(self) -> None:
        self.should_stop = self._consumer.closing


def _is_required(app: Celery) -> bool:
    """Whether a custom consumer step requires `Gossip`."""
    for step in app.steps["consumer"]:
        needed = getattr(step, "requires", ())
        for required in (needed,) if isinstance(needed, str) else needed:
            if str(getattr(required, "name", required)) in STEP_NAMES:
                return True
    return False
