"""Cases for wake-up notifications."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from taskmq.transport import Ack, DeadLetter, Defer, Listener, Release, RetryLater

from .case import case
from .checks import equal, holds
from .subject import FAILURE, Subject
from .threads import TIMEOUT, together

ROUNDS = 1_000
SHORT_WAIT = 0.05


def _check_wakes(
    subject: Subject, listener: Listener, change: Callable[[], object], what: str
) -> None:
    """A change after a clear ends the wait, if it comes before the wait begins or after."""
    listener.clear()
    change()
    holds(listener.wait(TIMEOUT), f"{what} ends a wait")


@case()
def wait_without_news_times_out(subject: Subject) -> None:
    """Without a change, a wait ends at its timeout and not before."""
    listener = subject.transport.listen(["q"])
    listener.clear()
    started = time.monotonic()
    equal(listener.wait(SHORT_WAIT), False, "the answer")
    holds(time.monotonic() - started >= SHORT_WAIT * 0.9, "the wait lasted as long as its timeout")
    equal(listener.wait(0.0), False, "the answer with a zero timeout")
    listener.close()


@case()
def change_after_the_clear_is_not_missed(subject: Subject) -> None:
    """A change between clear and wait ends every wait immediately, until the next clear."""
    listener = subject.transport.listen(["q"])
    listener.clear()
    subject.add()
    equal(listener.wait(TIMEOUT), True, "the first wait")
    equal(listener.wait(TIMEOUT), True, "a second wait without a clear")
    subject.take()
    listener.close()


@case()
def call_back_comes_once_for_what_would_end_a_wait(subject: Subject) -> None:
    """A callback fires once for a change after the clear, immediately if the change has already
    happened. A listener that does not support callbacks reports that.
    """
    listener, other = subject.transport.listen(["q"]), subject.open()
    called = threading.Semaphore(0)

    def calls_back() -> bool:
        return listener.call_back(called.release)

    listener.clear()
    other.enqueue([subject.job()])
    holds(listener.wait(TIMEOUT), "the listener sees the change")
    if calls_back():
        holds(called.acquire(timeout=TIMEOUT), "an earlier change fires the callback at once")
        listener.clear()
        holds(calls_back(), "the listener accepts another callback")
        equal(called.acquire(timeout=SHORT_WAIT), False, "callback without a change")
        other.enqueue([subject.job()])
        holds(called.acquire(timeout=TIMEOUT), "a later change fires the callback")
        other.enqueue([subject.job()])
        holds(listener.wait(TIMEOUT), "a callback does not affect wait")
        equal(called.acquire(timeout=SHORT_WAIT), False, "callback fired twice")
        listener.wake()
        holds(calls_back() and called.acquire(timeout=TIMEOUT), "wake fires a later callback")
    listener.close()


@case()
def enqueue_elsewhere_wakes_a_waiting_thread(subject: Subject) -> None:
    """A thread that waits is woken by an enqueue on another handle."""
    listener, other = subject.transport.listen(["q"]), subject.open()
    listener.clear()
    begun = threading.Event()
    answers: list[bool] = []

    def body(number: int) -> None:
        if number == 0:
            begun.set()
            answers.append(listener.wait(TIMEOUT))
        else:
            begun.wait(TIMEOUT)
            other.enqueue([subject.job()])

    together(body, 2)
    equal(answers, [True], "the answer")
    listener.close()


@case()
def everything_that_brings_work_wakes(subject: Subject) -> None:
    """A listener is woken by released, retried, deferred, unparked, replayed and reclaimed jobs.
    Delayed jobs and other workers' reservations wake it too, as they change the next due time.
    """
    listener = subject.transport.listen(["q"])
    other = subject.transport = subject.open()
    now = subject.clock.now()
    _check_wakes(subject, listener, lambda: subject.add(eta=now + 500), "a delayed enqueue")
    subject.add_many(6)
    _check_wakes(subject, listener, lambda: subject.reserve(limit=1, lease=10.0), "a reservation")
    one, two, three, four, five = subject.reserve(limit=5, lease=10.0)
    _check_wakes(subject, listener, lambda: subject.done(Release(one)), "a release")
    _check_wakes(subject, listener, lambda: subject.done(RetryLater(two, 99.0, FAILURE)), "a retry")
    _check_wakes(subject, listener, lambda: subject.done(Defer(three, 99.0)), "a defer")
    subject.done(Defer(four, 99.0, "unknown_task", 999.0))
    _check_wakes(subject, listener, lambda: other.unpark(["demo.task"]), "an unpark")
    subject.done(DeadLetter(five, "error", FAILURE))
    _check_wakes(subject, listener, lambda: other.replay([five.job_id], {}), "a replay")
    subject.clock.advance(10)
    _check_wakes(subject, listener, other.maintain, "a reclaim")
    listener.close()


@case("dependencies")
def job_set_free_by_its_dependency_wakes(subject: Subject) -> None:
    """A listener on a dependent's queue is woken when the dependent is queued."""
    first = subject.add(queue="other")
    subject.add(after=[first])
    delivery = subject.take(first, queues=["other"])
    listener = subject.open().listen(["q"])
    _check_wakes(
        subject, listener, lambda: subject.done(Ack(delivery)), "the last dependency's success"
    )
    listener.close()


@case()
def every_queue_listened_to_wakes(subject: Subject) -> None:
    """One listener may listen to several queues."""
    listener = subject.transport.listen(["a", "b", "c"])
    for queue in ("c", "a", "b"):
        _check_wakes(subject, listener, lambda queue=queue: subject.add(queue=queue), queue)  # type: ignore[misc]  # the default binds the loop's value
    listener.close()


@case()
def end_of_a_job_wakes(subject: Subject) -> None:
    """A listener on a job is woken when the job ends in any state, also on another handle."""
    other = subject.open()
    ends: dict[str, Callable[[str], object]] = {
        "success": lambda job_id: subject.done(Ack(subject.take(job_id))),
        "death": lambda job_id: subject.done(DeadLetter(subject.take(job_id), "error", FAILURE)),
        "revoke": lambda job_id: subject.transport.revoke([job_id]),
        "purge": lambda job_id: subject.transport.purge("q"),
    }
    for what, end in ends.items():
        job_id = subject.add()
        listener = other.listen(jobs=[job_id])
        _check_wakes(subject, listener, lambda end=end, job_id=job_id: end(job_id), what)  # type: ignore[misc]  # the defaults bind the loop's values
        listener.close()


@case()
def expiry_of_a_job_wakes(subject: Subject) -> None:
    """A listener on a job is woken when the job expires."""
    job_id = subject.add(expires_at=subject.clock.now() + 5)
    listener = subject.open().listen(jobs=[job_id])
    subject.clock.advance(5)
    _check_wakes(subject, listener, subject.transport.maintain, "an expiry")
    listener.close()


@case("dependencies")
def skipping_of_a_job_wakes(subject: Subject) -> None:
    """A listener on a job is woken when the job is skipped."""
    first = subject.add()
    second = subject.add(after=[first])
    listener = subject.open().listen(jobs=[second])
    _check_wakes(subject, listener, lambda: subject.transport.revoke([first]), "a skip")
    listener.close()


@case()
def wake_ends_a_wait(subject: Subject) -> None:
    """`wake` ends the next wait, and one that another thread is in; a clear forgets it."""
    listener = subject.transport.listen()
    listener.clear()
    listener.wake()
    listener.wake()
    equal(listener.wait(TIMEOUT), True, "a wait after wake")
    listener.clear()
    equal(listener.wait(0.0), False, "a wait after clear")
    begun = threading.Event()
    answers: list[bool] = []

    def body(number: int) -> None:
        if number == 0:
            begun.set()
            answers.append(listener.wait(None))
        else:
            begun.wait(TIMEOUT)
            listener.wake()

    together(body, 2)
    equal(answers, [True], "a wait that was under way")
    listener.close()


@case()
def closing_one_listener_leaves_the_others(subject: Subject) -> None:
    """Listeners are independent; closing one changes nothing for another."""
    first, second = subject.transport.listen(["q"]), subject.transport.listen(["q"])
    first.close()
    _check_wakes(subject, second, subject.add, "an enqueue")
    second.close()
    subject.add()


@case("wakeups")
def no_wake_up_is_lost(subject: Subject) -> None:
    """In 1,000 rounds of clear, poll and wait that race with enqueues on another handle, no wait
    misses a job.
    """
    listener = subject.transport.listen(["q"])
    _race(subject, listener, ROUNDS, lambda: listener.wait(TIMEOUT))


@case("wakeups")
def no_call_back_is_lost(subject: Subject) -> None:
    """No callback is lost in a race with enqueues, if the listener supports callbacks."""
    listener = subject.transport.listen(["q"])
    callbacks = threading.Semaphore(0)

    def is_woken() -> bool:
        if listener.call_back(callbacks.release):
            return callbacks.acquire(timeout=TIMEOUT)
        return listener.wait(TIMEOUT)

    _race(subject, listener, ROUNDS // 2, is_woken)


def _race(subject: Subject, listener: Listener, rounds: int, is_woken: Callable[[], bool]) -> None:
    other, taken = subject.open(), threading.Semaphore(0)

    def produce() -> None:
        for number in range(rounds):
            for _ in range(number % 7 * 200):
                pass  # vary the timing of the race in every round
            other.enqueue([subject.job()])
            holds(taken.acquire(timeout=TIMEOUT), "the consumer is alive")

    def consume() -> None:
        for number in range(rounds):
            while True:
                listener.clear()
                if held := subject.reserve():
                    break
                holds(is_woken(), f"round {number} is woken by its job")
            subject.done(Ack(held[0]))
            taken.release()

    together(lambda number: (produce, consume)[number](), 2)
    listener.close()
