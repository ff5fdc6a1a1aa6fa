"""One worker's connection to the broker, served by a thread that runs no tasks."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Sequence
from typing import Any, Protocol

from taskmq import Config
from taskmq.base.clock import boot_time
from taskmq.base.stall_detection import MAX_STORE_CALL, STORE_TIMEOUT, LoopPhase, StallDetector
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.transport import Ack, Delivery, Exchange, LeaseStatus, Reservation, Settlement
from taskmq.transport.lease_grace import grace_period
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.polling import lease_settings
from taskmq_celery.wire.prefetch_settings import CELERY_MULTIPLIER, eta_task_limit

from .dispatcher import Dispatcher
from .drivers import driver_class
from .drivers.base import Demand, Driver
from .held import HeldJob
from .prefetch import AdaptivePrefetch
from .revocations import Revocations

__all__ = ["QueueConsumer", "WorkerLink"]

logger = logging.getLogger("celery.worker.consumer.consumer")

TICK = 0.25
"""Seconds between two rounds of heartbeats and renewals; longer while very many jobs are held."""
JOBS_PER_TICK = 20_000
"""The number of held jobs that lengthens a round by another `TICK`."""
MAX_PAUSE = 8.0
"""The longest backoff, in seconds, after connections that open and then fail."""
RETRY_INTERVAL = 0.005
"""Seconds after which a worker asks again for tasks that await revocations or a crash count."""
RECONNECT_GRACE = 5.0
"""Seconds for which a stopping worker waits for a connection, to acknowledge finished tasks."""


class WorkerLink(Protocol):
    """The worker that a consumer fetches for. Called in the consumer's thread."""

    def queues(self) -> Collection[str]:
        """Empty once the worker is stopping."""

    def is_stopping(self) -> bool: ...

    def slots(self) -> int: ...

    def prefetch_multiplier(self) -> int | None:
        """``None`` or 0 lets the consumer adapt."""

    def has_own_strategies(self) -> bool:
        """Whether any task takes its messages through a strategy of its own."""

    def started_jobs(self) -> Collection[str]:
        """The ids of the jobs that are running in the pool."""

    def prefetch_limit(self, default: int) -> int:
        """``default``, unless a bootstep has changed the limit."""

    def connect(self, is_stopped: Callable[[], bool]) -> Any:
        """An open kombu connection; ``None`` if the consumer is stopped before there is one."""

    def on_error(self, error: Exception, *, is_recoverable: bool) -> bool:
        """Report a failed connection. Returns whether to open another one."""

    def on_waiting(self, deliveries: Sequence[Delivery]) -> None:
        """Report tasks as received that wait here for their ETA or for a slot."""

    def has_revoke_request(self, task_id: str) -> bool:
        """Whether this revocation arrived by remote control."""


class QueueConsumer:
    """Keeps a `Dispatcher` supplied. `lock` guards it and the driver."""

    def __init__(
        self, app: CeleryApp, link: WorkerLink, revocations: Revocations, notify: Callable[[], None]
    ) -> None:
        self.link = link
        self.lock = threading.RLock()
        self.dispatcher = Dispatcher(app, revocations)
        self.started = threading.Event()
        """Set when the queues are first consumed, or the consumer has given up."""
        self.connected = threading.Event()
        """Set for each new connection. The thread that reads the revocations clears it."""
        self.revocations_read_at = 0.0
        self.stall_detector = StallDetector("the consumer")
        self._app = app
        self._notify = notify
        self._driver: Driver | None = None
        self._last_driver: Driver | None = None
        self._error: Exception | None = None
        self._learned: dict[str, Any] = {}
        self._queues: Collection[str] | None = None
        self._prefetch = AdaptivePrefetch()
        self._eta_limit = eta_task_limit(app.conf)
        self._lease = lease_settings(app.conf).get("lease", Config().lease)
        self._served_at = boot_time()  # when the last complete round began
        self._unmet = self._window_at_tick = 0
        self._is_announcing = False
        self.connected_at = self._tick_at = 0.0
        self.stopped = threading.Event()
        self._thread = SupervisedThread(self._run, "taskmq-consumer")
        self._thread.start()

    def exchange(self, settlements: Sequence[Settlement], wanted: Reservation | None) -> Exchange:
        """Settle and reserve jobs. Never raises for an outage: the thread reconnects and sends the
        pending commands."""
        dispatcher = self.dispatcher
        deliveries: list[Delivery] | None = []
        with self.lock:
            keeps_limit = self._keeps_limit(settlements)
            self._prefetch.finished += dispatcher.settle(settlements)
            dispatcher.release_due()
            driver = self._driver
            if driver is not None and self._error is None:
                try:
                    dispatcher.flush(driver)
                    if wanted and dispatcher.jobs.ready:
                        must_wait = self._is_announcing or self._awaits_revocations(driver)
                        must_wait = must_wait or self._has_stalled()
                        deliveries = None if must_wait else dispatcher.hand_out(driver, wanted)
                except Exception as error:
                    self._error = error
                # A needless wake-up would delay the job that starts, or the next one.
                is_routine = keeps_limit and (deliveries or settlements) and self._error is None
                if not (driver.is_pushed and is_routine):
                    driver.wake()
            if deliveries is None:
                return Exchange(next_due_at=time.time() + RETRY_INTERVAL)
            self._unmet = wanted.limit - len(deliveries) if wanted else 0
            if wanted is None:
                return Exchange()
            if dispatcher.jobs.ready and wanted.is_cut_at(len(deliveries)):
                self._unmet = 0  # more messages would wait behind an at-most-once job
            dropped, dispatcher.dropped = dispatcher.dropped, []
            due_at = dispatcher.jobs.next_due_at()
        return Exchange(deliveries=deliveries, dropped=dropped, next_due_at=due_at)

    def _keeps_limit(self, settlements: Sequence[Settlement]) -> bool:
        """Whether the broker's prefetch limit still fits after these settlements."""
        running = self.dispatcher.jobs.running
        jobs = [running.get(each.delivery.token) for each in settlements if type(each) is Ack]
        are_unacked = all(job and not (job.is_acked or job.is_orphan) for job in jobs)
        return len(jobs) == len(settlements) and are_unacked and self._has_free_slots()

    def _has_stalled(self) -> bool:
        """Whether a pause or an outage has kept this thread from the broker for a whole lease."""
        return boot_time() - self._served_at >= self._lease

    def _record_round(self, began_at: float) -> None:
        if self._has_stalled():
            self.dispatcher.doubt_all()
        self._served_at = began_at

    def _awaits_revocations(self, driver: Driver) -> bool:
        is_unread = driver.revocation_interval and self.revocations_read_at < self.connected_at
        return bool(is_unread) and time.monotonic() < self.connected_at + driver.revocations_wait

    @property
    def is_connected(self) -> bool:
        return self._driver is not None

    @property
    def is_receiving(self) -> bool:
        """Whether it is connected, and the broker answers."""
        return self.is_connected and self.stall_detector.in_store_for() <= STORE_TIMEOUT

    def stuck(self, after: float) -> str:
        """Describe a stall that a restart would end; empty if there is none.

        In an outage, a call to the broker takes until its timeout.
        """
        driver = self._driver
        timeout = None if driver is None else driver.reply_timeout
        in_store = MAX_STORE_CALL if timeout is None else timeout + after
        return self.stall_detector.stuck(after, in_store=in_store)

    def store_signals(self) -> tuple[float, int] | None:
        """See `Driver.store_signals`. The value also changes with each connection."""
        driver = self._driver
        count = None if driver is None else driver.store_signals()
        return None if count is None else (self.connected_at, count)

    def _has_free_slots(self) -> bool:
        return len(self.dispatcher.jobs.by_id) < self.link.slots()

    def lease_statuses(self) -> dict[int, LeaseStatus]:
        """By token. A message that the broker has taken back is lost, unless its task has started:
        the redelivery is then matched with that run. Thread-safe."""
        jobs = self.dispatcher.jobs.running.copy()
        if any(job.is_orphan for job in jobs.values()) and not self.link.has_own_strategies():
            started = self.link.started_jobs()
            jobs = {key: job for key, job in jobs.items() if not job.is_orphan or job.id in started}
        return {token: job.status for token, job in jobs.items()}

    def revoke(self, task_ids: Collection[str], status: LeaseStatus) -> set[str]:
        with self.lock:
            found = self.dispatcher.revoke(task_ids, status)
        self._notify()
        return found

    def revoke_job(self, job: HeldJob, status: LeaseStatus) -> None:
        """Revoke one message, and not the others with its task id."""
        with self.lock:
            if self.dispatcher.jobs.by_id.get(job.id) is job:
                self.dispatcher.revoke_jobs([job], status)
        self._notify()

    def close(self) -> None:
        """Requeue every held message and disconnect."""
        self._await_acknowledgements()
        self.stopped.set()
        self.connected.set()
        driver = self._driver
        if driver is not None:
            driver.wake()
        self._thread.join(1.0 if driver is None else driver.close_timeout)

    def _await_acknowledgements(self) -> None:
        """Wait briefly for a lost connection to return, or finished tasks would run again."""
        driver, finished = self._last_driver, self.dispatcher.unacknowledged()
        if driver is None or not driver.outlives_connection or not finished:
            return
        driver.record_finished(finished)
        until = time.monotonic() + RECONNECT_GRACE
        while self.dispatcher.unacknowledged() and time.monotonic() < until:
            self._thread.join(TICK)
            if not self._thread.is_alive():
                break
        if not self.dispatcher.unacknowledged():
            driver.record_finished([])

    def _run(self) -> None:
        pause = TICK / 2
        try:
            while (connection := self.link.connect(self.stopped.is_set)) is not None:
                driver = driver_class(connection)(self._app, connection, self._learned)
                began = time.monotonic()
                if not self._serve(driver):
                    break
                pause = TICK if time.monotonic() - began > MAX_PAUSE else min(2 * pause, MAX_PAUSE)
                if driver.outlives_connection and self.dispatcher.jobs.by_id:
                    pause = min(pause, grace_period(self._lease) / 4)  # renew the leases in time
                if self.stopped.wait(pause):
                    break
        except Exception as error:
            self.link.on_error(error, is_recoverable=False)
        finally:
            self.started.set()

    def _serve(self, driver: Driver) -> bool:
        """Consume until stopped or disconnected. Returns whether to reconnect."""
        try:
            self.stall_detector.at(LoopPhase.STORE)
            self._begin(driver)
            while not self.stopped.is_set():
                has_work = self._step(driver)
                self.stall_detector.at(LoopPhase.WAITING)
                self.started.set()
                if has_work:
                    self._notify()
                if not has_work or (driver.is_pushed and self._has_free_slots()):
                    driver.wait(TICK)
            self.stall_detector.at(LoopPhase.STORE)
            with self.lock:
                self._subscribe(driver, ())
                self.dispatcher.flush(driver)
                driver.leave()
                self._driver = None
        except Exception as error:
            self.stall_detector.at(LoopPhase.STORE)
            with self.lock:
                self._driver = None
                if not driver.outlives_connection:
                    self.dispatcher.taken_back()
            return self.link.on_error(error, is_recoverable=driver.can_recover(error))
        finally:
            driver.close()
            self.stall_detector.at(LoopPhase.STARTING)  # an outage may last for any time
        return False

    def _begin(self, driver: Driver) -> None:
        if not self.started.is_set():
            for risk in driver.risks():
                logger.warning("%s", risk)
        with self.lock:
            self._subscribe(driver, self.link.queues())
            self._driver, self._last_driver, self._error = driver, driver, None
            self.connected_at = time.monotonic()
            self._record_round(boot_time())
        self.connected.set()
        self._notify()

    def _step(self, driver: Driver) -> bool:
        """One round. Returns whether the worker has something new."""
        self.stall_detector.at(LoopPhase.STORE)  # the worker may hold the lock in a call
        queues, began_at, now = self.link.queues(), boot_time(), time.monotonic()
        if is_tick := now >= self._tick_at:
            self._announce_waiting()
        with self.lock:
            try:
                has_work = self._exchange_with_broker(driver, queues, now, is_tick)
                self._record_round(began_at)
            except Exception as error:
                is_affected = driver.resume(error)
                if is_affected is None:
                    raise
                self.dispatcher.taken_back(is_affected)
                self._error, has_work = None, True
        return has_work

    def _announce_waiting(self) -> None:
        """Receivers run without the lock, and no job starts meanwhile: a task is reported as
        received before it is reported as started."""
        with self.lock:
            waiting = self.dispatcher.announce_waiting()
            self._is_announcing = bool(waiting)
        if waiting:
            self.stall_detector.at(LoopPhase.WORKING)
            try:
                self.link.on_waiting(waiting)
            finally:
                self.stall_detector.at(LoopPhase.STORE)
                self._is_announcing = False
            self._notify()

    def _exchange_with_broker(
        self, driver: Driver, queues: Collection[str], now: float, is_tick: bool
    ) -> bool:
        dispatcher = self.dispatcher
        if self._error is not None:
            raise self._error
        if queues != self._queues:
            self._subscribe(driver, queues)
        if is_tick:
            self._tick_at = now + TICK * (1 + len(dispatcher.jobs.by_id) / JOBS_PER_TICK)
            self._keep_alive(driver)
        has_due = dispatcher.release_due()
        dispatcher.flush(driver)
        demand, slots = self._demand(now), self.link.slots()
        isolated = dispatcher.isolated()
        arrived = driver.fetch(demand._replace(window=0) if isolated else demand)
        scheduled = len(dispatcher.jobs.scheduled)
        for fetched in arrived:
            self._prefetch.count_size(len(fetched.message.body))
            dispatcher.receive(driver, fetched, slots)
        self._prefetch.finished += len(dispatcher.jobs.scheduled) - scheduled
        if not arrived:
            dispatcher.give_back_expiring(driver)
        if is_tick:
            self._give_back_unsubscribed(queues)
            # Messages that are still on their way would overtake those that are given back.
            if not arrived and self._window_at_tick == demand.window:
                self._give_back_surplus(driver, queues, demand)
            self._window_at_tick = demand.window
        dispatcher.flush(driver)
        # Nothing reports the end of the polls that an isolated job waits for, so offer it again.
        return has_due or bool(arrived) or (is_tick and isolated in dispatcher.jobs.ready)

    def _subscribe(self, driver: Driver, queues: Collection[str]) -> None:
        driver.subscribe({name: self._app.amqp.queues[name] for name in queues})
        if driver.settles_after_cancel:
            self.dispatcher.cancelled.update(self._queues or ())
            self.dispatcher.cancelled.difference_update(queues)
        self._queues = queues
        self._give_back_unsubscribed(queues)

    def _give_back_unsubscribed(self, queues: Collection[str]) -> None:
        jobs, cancelled = self.dispatcher.jobs, self.dispatcher.cancelled
        if cancelled and (self.stopped.is_set() or self.link.is_stopping()):
            cancelled.clear()
        kept = cancelled.union(queues)
        self.dispatcher.give_back([j for j in jobs if not j.token and j.fetched.queue not in kept])

    def _give_back_surplus(self, driver: Driver, queues: Collection[str], demand: Demand) -> None:
        """Requeue messages that were prefetched for short tasks and now wait behind long ones."""
        ready = [job for job in self.dispatcher.jobs.ready if not job.sealed.envelope.eta]
        ready = [job for job in ready if job.fetched.queue in queues]
        if len(ready) > demand.window * (len(queues) + 1):  # more than the broker would send again
            self.dispatcher.give_back(
                [job for job in ready if not job.is_revoked and driver.can_requeue(job.fetched)]
            )

    def _keep_alive(self, driver: Driver) -> None:
        held, jobs = [], self.dispatcher.jobs
        # What a custom strategy does with a job is unknown.
        is_known = jobs.running and not self.link.has_own_strategies()
        started = self.link.started_jobs() if is_known else jobs.by_id
        for job in jobs:
            if not (job.is_acked or job.is_orphan):
                job.fetched.is_running = bool(job.token) and job.id in started
                held.append(job.fetched)
        expiring = driver.keep_alive(held)
        if expiring:
            self.dispatcher.release_expiring(set(expiring))

    def _demand(self, now: float) -> Demand:
        jobs, slots = self.dispatcher.jobs, self.link.slots()
        running = len(jobs.running)
        if multiplier := self.link.prefetch_multiplier():
            window = minimum = multiplier * slots
        else:
            # A task's own strategy may collect more messages than there are slots. Rate-limited
            # jobs must neither block the queue at once nor pull in its whole backlog.
            waiting = max(0, running + 1 - slots) if self._unmet else 0
            is_collecting = not self._prefetch.finished and self.link.has_own_strategies()
            collected = waiting if is_collecting else 0
            waiting = min(waiting, self._prefetch.fitting)
            limited = min(len(jobs.deferred) + waiting, (CELERY_MULTIPLIER - 1) * slots)
            needed = max(collected, limited)
            window, minimum = slots + self._prefetch.ahead(now, needed, slots), slots + needed
            if self._eta_limit:  # any prefetched message may have an ETA
                window = min(window, max(self._eta_limit, minimum))
        window = self.link.prefetch_limit(window)
        scheduled, limit = len(jobs.scheduled), self._eta_limit
        uncounted = min(scheduled, max(0, limit - window)) if limit else scheduled
        untracked = sum([job.is_acked or job.is_orphan for job in jobs.running.values()])
        unacked = len(jobs.by_id) - untracked
        active, ready = unacked - uncounted, len(jobs.ready)
        return Demand(window, active, unacked, ready, minimum, untracked, not multiplier)
