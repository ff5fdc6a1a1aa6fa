"""Let the concurrent requests of several threads share round trips. See ADR 85."""

from __future__ import annotations

import copy
import logging
import os
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import Any, Generic, TypeVar

from taskmq.base.deadlines import left, within

from .supervision import SupervisedThread
from .thread_names import CALL_THREAD

__all__ = ["MAX_GROUP", "MAX_IN_FLIGHT", "MAX_REQUEST_BYTES", "GroupCommit", "own_copy"]

Q = TypeVar("Q")
A = TypeVar("A")
E = TypeVar("E", bound=Exception)

MAX_GROUP = 128
MAX_IN_FLIGHT = 4
"""For a server that serves several connections, so that a few threads never wait for each other."""
MAX_REQUEST_BYTES = 64 * 1024
"""A larger request would delay the others of its group, so callers send it alone."""
TOLERANCE = 0.25
"""A group has the deadline of its first request, so it takes only those with a similar one."""
LINGER = 0.05
"""Seconds for which an idle sender thread waits for further requests."""

logger = logging.getLogger("taskmq")

Send = Callable[[Sequence[Q]], Sequence[A | Exception | None]]


def own_copy(error: E) -> E:
    """A group's error for one of its callers, each of which adds to the traceback."""
    own = copy.copy(error)
    own.__cause__ = error.__cause__ or error
    return own


class _Request(Generic[Q, A]):
    __slots__ = ("answer", "deadline", "send", "unanswered", "value")

    def __init__(self, value: Q, send: Send[Q, A], deadline: float) -> None:
        self.value, self.send, self.deadline = value, send, deadline
        self.answer: A | Exception | None = None
        self.unanswered = threading.Lock()
        self.unanswered.acquire()


class GroupCommit(Generic[Q, A]):
    """Up to ``max_in_flight`` callers send their own request at once. Further ones queue, and a
    thread sends them in groups. So an interrupted caller never disturbs another one.

    >>> with groups as is_alone:
    ...     answer = None if is_alone else groups.join(request, send_group)
    ...     return send_one(request) if answer is None else answer
    """

    def __init__(self, max_in_flight: int, timeout: float) -> None:
        self._max_in_flight, self._timeout = max_in_flight, timeout
        self.reset()
        _all.add(self)

    def reset(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._sending: set[int] = set()
        self._waiting: set[int] = set()
        self._queued: list[_Request[Q, A]] = []
        self._has_sender = False

    def __enter__(self) -> bool:
        """Whether the caller may send its own request in this block. Otherwise it has to `join`."""
        if len(self._sending) >= self._max_in_flight or self._queued:
            return False
        self._sending.add(threading.get_ident())
        return True

    def __exit__(self, *error: object) -> None:
        self._sending.discard(threading.get_ident())

    def join(self, value: Q, send: Send[Q, A]) -> A | None:
        """Return or raise the request's outcome, which ``send`` gives for each of a group.

        After ``None``, the caller has to send the request itself, and it may already have been
        sent. That is also the outcome for all of a group if ``send`` raises.
        """
        thread = threading.get_ident()
        if thread in self._sending or thread in self._waiting:  # a signal handler has called
            return None
        try:
            self._waiting.add(thread)
            answer = self._wait(value, send)
        finally:
            self._waiting.discard(thread)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _wait(self, value: Q, send: Send[Q, A]) -> A | Exception | None:
        seconds = left(self._timeout)
        own = _Request(value, send, time.monotonic() + seconds)
        with self._changed:
            had_sender, self._has_sender = self._has_sender, True
            if not self._queued:
                self._changed.notify()
            self._queued.append(own)
        if not had_sender:
            self._start_sender()
        # If an earlier group is stuck, half of the time is left for an attempt of its own.
        if not own.unanswered.acquire(timeout=min(seconds / 2, threading.TIMEOUT_MAX)):
            with self._changed:
                if own in self._queued:
                    self._queued.remove(own)
                    return None
            own.unanswered.acquire()
        return own.answer

    def _start_sender(self) -> None:
        """Not under the lock: a greenlet's start yields, and the lock may predate the patching."""
        try:
            SupervisedThread(Context().run, CALL_THREAD, (self._serve,)).start()
        except BaseException as error:
            with self._changed:
                queued, self._queued, self._has_sender = self._queued, [], False
            for each in queued:
                each.unanswered.release()
            if not isinstance(error, RuntimeError):  # which means that there can be no thread
                raise

    def _serve(self) -> None:
        thread = threading.get_ident()
        while group := self._next_group(thread):
            try:
                with within(group[0].deadline - time.monotonic()):
                    answers = group[0].send([each.value for each in group])
                for each, answer in zip(group, answers, strict=True):
                    each.answer = answer
            except Exception:
                logger.debug("%d requests are repeated one by one", len(group), exc_info=True)
            finally:
                for each in group:
                    each.unanswered.release()

    def _next_group(self, thread: int) -> list[_Request[Q, A]]:
        group: list[_Request[Q, A]] = []
        with self._changed:
            if not self._queued:
                self._sending.discard(thread)
                self._has_sender = self._changed.wait_for(lambda: bool(self._queued), LINGER)
            queued, self._queued = self._queued, []
            for each in queued:
                is_alike = abs(each.deadline - queued[0].deadline) < TOLERANCE
                fits = not group or (is_alike and len(group) < MAX_GROUP)
                (group if fits else self._queued).append(each)
            if group:
                self._sending.add(thread)
        return group


_all: weakref.WeakSet[GroupCommit[Any, Any]] = weakref.WeakSet()


def _after_fork() -> None:
    for each in _all:
        each.reset()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
