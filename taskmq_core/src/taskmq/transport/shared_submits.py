"""Store the single jobs of concurrent callers as one batch, with an outcome for each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from taskmq.base.introspection.overrides import are_loop_safe
from taskmq.base.threads.group_commit import MAX_REQUEST_BYTES, GroupCommit, own_copy
from taskmq.errors import ConfigError, TransportError, TransportUnavailable
from taskmq.jobs.envelope import Sealed

from . import Enqueued, Transport
from .loop_io import HasLoopIO
from .repeated_calls import after_lost_reply
from .wrappers import ForwardingTransport

__all__ = ["SharedSubmits", "SharingWrapper", "can_share", "store_each"]

Store = Callable[[Sequence[Sealed]], list[Enqueued]]
StoreGroup = Callable[[Sequence[Sealed]], Sequence[Enqueued | None]]


def _has_key(job: Sealed) -> bool:
    return job.envelope.key is not None or job.envelope.unique is not None


def can_share(job: Sealed, *, with_key: bool) -> bool:
    """Whether a batch treats the job as a call of its own would."""
    envelope = job.envelope
    if envelope.after or envelope.workflow is not None or job.capacity is not None:
        return False
    return len(job.data) <= MAX_REQUEST_BYTES and (with_key or not _has_key(job))


def store_each(store: StoreGroup, jobs: Sequence[Sealed]) -> list[Enqueued | Exception | None]:
    """Store the jobs of several callers. ``None`` tells a caller to store its job alone, because
    the refusal may concern another one.

    Jobs with keys form a batch of their own, since they are refused or merged far more often.
    """
    keyed = list(map(_has_key, jobs))
    if any(keyed) and not all(keyed):
        pairs = list(zip(jobs, keyed, strict=True))
        parts = [[job for job, its in pairs if its == kind] for kind in (False, True)]
        answers = [iter(store_each(store, part)) for part in parts]
        return [next(answers[kind]) for kind in keyed]
    try:
        return list(store(jobs))
    except TransportUnavailable as error:
        return [own_copy(error) for _ in jobs]
    except (TransportError, ConfigError):
        return [None] * len(jobs)


class SharingWrapper(ForwardingTransport, HasLoopIO):
    """A wrapper whose calls an event loop may merge, if that holds for the store inside it."""

    def keys_can_block(self) -> bool:
        return not isinstance(self.inner, HasLoopIO) or self.inner.keys_can_block()

    def is_unchanged(self) -> bool:
        inner = self.inner
        return are_loop_safe(self.enqueue) and isinstance(inner, HasLoopIO) and inner.is_unchanged()


class SharedSubmits:
    """For the ``enqueue`` of one transport; see `GroupCommit`."""

    def __init__(self, max_in_flight: int, timeout: float, *, with_keys: bool) -> None:
        self._groups: GroupCommit[Sealed, Enqueued] = GroupCommit(max_in_flight, timeout)
        self._with_keys = with_keys

    def enqueue(
        self,
        transport: Transport,
        sealed: Sequence[Sealed],
        store: Store,
        store_group: StoreGroup | None = None,
    ) -> list[Enqueued]:
        """``store(sealed)``, except that a single job may be stored with other threads' jobs."""
        if len(sealed) != 1 or not can_share(sealed[0], with_key=self._with_keys):
            return store(sealed) if sealed else []
        with self._groups as is_alone:
            if is_alone:
                return store(sealed)
            answer = self._groups.join(sealed[0], partial(store_each, store_group or store))
        return [answer] if answer else after_lost_reply(transport, sealed, store(sealed))
