"""The `Transport` implementation that combines a broker with a state store."""

from __future__ import annotations

import logging
import threading
import weakref
from collections.abc import Mapping, Sequence, Set
from itertools import compress

from taskmq.base.clock import Clock
from taskmq.base.introspection.overrides import loop_safe
from taskmq.errors import ConfigError, TransportError
from taskmq.jobs.envelope import Sealed
from taskmq.states import JobState
from taskmq.transport import (
    Capabilities,
    Enqueued,
    Exchange,
    Listener,
    Reservation,
    Settlement,
    TransactionalProducer,
    Transport,
    known_capabilities,
)
from taskmq.transport.job_states import states_of
from taskmq.transport.shared_submits import SharingWrapper

from . import fork
from .broker import Broker
from .capabilities import capabilities_of
from .consumer import Consumer
from .delivery import Deliveries
from .listener import AmqpListener
from .notice import Notice, notice_of
from .options import Options, without_password
from .publisher import Publisher

__all__ = ["AmqpTransport"]

logger = logging.getLogger("taskmq.amqp")


class AmqpTransport(SharingWrapper):
    """A `taskmq.transport.Transport` that stores jobs in ``state`` and delivers them by a
    broker.

    ``state`` is the source of truth, and each operation is atomic there. After it commits, a
    message announces the job, and the worker that receives the message claims the job in
    ``state``.
    """

    def __init__(self, options: Options, state: Transport, clock: Clock) -> None:
        super().__init__(state)
        self.state = state
        self._options = options
        self._clock = clock
        broker = Broker(options)
        self._broker = broker
        self._publisher = Publisher(broker)
        self._consumer = Consumer(broker, self._arrived)
        self.deliveries = Deliveries(state, self._consumer, self._publisher, clock)
        self._listeners: weakref.WeakSet[AmqpListener] = weakref.WeakSet()
        self._lock = threading.Lock()
        fork.watch(self)

    @property
    def capabilities(self) -> Capabilities:
        return capabilities_of(self._broker, self.state.capabilities)

    @property
    def known_capabilities(self) -> Capabilities:
        """See `taskmq.transport.known_capabilities`."""
        return capabilities_of(self._broker, known_capabilities(self.state))

    def renew(self) -> None:
        """Give a forked child its own connections and threads."""
        self._lock = threading.Lock()
        self._publisher.renew()
        self._consumer.renew()

    # -- producers ---------------------------------------------------------------------------

    @loop_safe
    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        """See `taskmq.transport.Producer.enqueue`.

        The broker is checked before anything is stored, so an error, raised within
        ``publish_timeout``, means that nothing was. With ``without_broker=store`` the jobs are
        stored anyway. If the broker fails after the check, they are stored and run a little later.
        """
        if not sealed:
            return []
        is_taking = self._prepare({one.envelope.queue for one in sealed if not one.envelope.after})
        answers = self.state.enqueue(sealed)
        if is_taking:
            self._publish(_notices(sealed, answers, self._clock.now()))
        return answers

    def enqueue_within(self, sealed: Sequence[Sealed], connection: object) -> list[Enqueued]:
        """Requires a transactional state store. No message is sent, since the commit is not visible
        here: the state store wakes the workers, which reserve the jobs from it."""
        if not isinstance(self.state, TransactionalProducer):
            raise ConfigError(
                f"{without_password(self._options.state)} cannot enqueue on a connection of yours"
            )
        return self.state.enqueue_within(sealed, connection)

    def _prepare(self, queues: Set[str]) -> bool:
        if self._options.without_broker == "store" and self._publisher.has_failed:
            return False
        try:
            self._publisher.prepare(queues)
        except TransportError as error:
            if self._options.without_broker == "refuse":
                raise
            logger.warning("%s; jobs are stored without it", error)
            return False
        return True

    def _publish(self, notices: Sequence[Notice]) -> None:
        if not notices:
            return
        delay_from = self.deliveries.delay_from() if self._broker.delays else None
        try:
            self._publisher.publish(notices, delay_from)
        except TransportError as error:
            logger.warning(
                "%d jobs are stored, but not all of their messages are sent; workers take them "
                "from the state store: %s",
                len(notices),
                error,
            )

    # -- workers -----------------------------------------------------------------------------

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        return self.deliveries.exchange(settlements, reservation)

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        """Wakes on a message for one of the queues, and on the state store's notifications."""
        # Not as `WorkerQueues`: the broker chooses the worker, so none listens for the others.
        inner = self.state.listen(tuple(queues), jobs, kinds)
        if not queues:
            return inner
        listener = AmqpListener(inner, queues, self._left)
        with self._lock:
            self._listeners.add(listener)
        return listener

    def has_arrived(self, queues: Sequence[str]) -> int:
        """How many messages for these queues are here and wait for an exchange."""
        return self._consumer.buffer.count(queues)

    def _left(self, listener: AmqpListener) -> None:
        with self._lock:
            self._listeners.discard(listener)

    def _arrived(self, queue: str) -> None:
        with self._lock:
            for listener in self._listeners:
                if queue in listener.queues:
                    listener.wake()

    # -- jobs --------------------------------------------------------------------------------

    def purge(self, queue: str) -> int:
        """Also deletes the messages, if the broker is reachable. Leftover messages are ignored."""
        purged = self.state.purge(queue)
        if purged and not self._publisher.has_failed:
            self._publisher.purge(queue)
        return purged

    # -- dead letters ------------------------------------------------------------------------

    def replay(self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]) -> list[bool]:
        return self._announce(job_ids, self.state.replay(job_ids, envelopes))

    def revive(self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]) -> list[bool]:
        return self._announce(job_ids, super().revive(job_ids, envelopes))

    def _announce(self, job_ids: Sequence[str], are_back: list[bool]) -> list[bool]:
        jobs = states_of(self.state, list(compress(job_ids, are_back)))
        queued = [job for job in jobs if job is not None and job.state is JobState.QUEUED]
        self.deliveries.announce([Notice(job.id, job.queue, job.priority) for job in queued])
        return are_back

    def close(self) -> None:
        self._consumer.close()
        self._publisher.close()
        self.state.close()


def _notices(sealed: Sequence[Sealed], answers: Sequence[Enqueued], now: float) -> list[Notice]:
    """The notices for jobs without dependencies.

    A repeated enqueue sends them again, since the first attempt may have failed to.
    """
    return [
        notice_of(one.envelope, now)
        for one, answer in zip(sealed, answers, strict=True)
        if not one.envelope.after and answer.job_id == one.envelope.id
    ]
