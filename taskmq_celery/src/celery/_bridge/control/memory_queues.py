"""Show the waiting tasks of ``memory://`` in kombu's memory transport.

Tests read the task that they sent through kombu, but workers on ``memory://`` use the engine's
store. So a job stays in the store until a kombu consumer asks for it, and then becomes a message.
Applications open their own connections, so the methods of kombu's channel are wrapped.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterator
from functools import partialmethod
from queue import Empty
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from kombu.transport.memory import Channel

from celery._bridge.engine import engine_for
from celery._bridge.publishing.stored_messages import store_message
from celery.utils.saferepr import saferepr
from taskmq import JobState, Transport
from taskmq.base.first_use import once
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter, JobRecord
from taskmq_celery.codec import PREFIX
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import delivery_of
from taskmq_celery.kombu_private import can_show_memory_queues
from taskmq_celery.wire.job_pages import UNFINISHED, pages
from taskmq_celery.wire.messages import BrokerMessage
from taskmq_celery.wire.republishing import publish_job

from .workflow_messages import fits_in_messages, publish_workflow

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["show_in_kombu"]

IN_QUEUE = (JobState.QUEUED, JobState.RETRYING)

_apps: WeakValueDictionary[int, Celery] = WeakValueDictionary()
_taking = threading.Lock()


def show_in_kombu(app: Celery) -> None:
    """Let kombu see the app's in-memory store, for as long as the app uses it."""
    _wrap_channel()
    _apps[id(app)] = app


@once
def _wrap_channel() -> None:
    if not can_show_memory_queues():
        return
    wrappers: dict[str, Callable[..., Any]] = {
        "_get": _get,
        "_has_queue": _has_queue,
        "_purge": _purge,
        "_put": _put,
        "_size": _size,
    }
    for name, wrapper in wrappers.items():
        setattr(Channel, name, partialmethod(wrapper, getattr(Channel, name)))


def _stores() -> list[tuple[Celery, Transport]]:
    """Each open in-memory store, with the newest app that uses it."""
    found = {}
    for app in filter(None, (reference() for reference in _apps.valuerefs())):
        built = app._engine
        if built is not None and built.pid == os.getpid() and not built.mode.has_celery_queues:
            engine = built.engine
            if engine.config.transport.startswith("memory://"):
                found[id(engine.transport)] = app, engine.transport
    return list(found.values())


def _waiting(queue: str) -> Iterator[tuple[Celery, JobRecord]]:
    for app, store in _stores():
        for job in pages(store, JobFilter(states=IN_QUEUE, queue=queue)):
            if job.task not in OWN_TASKS and load(job.envelope).codec.startswith(
                (PREFIX, "inbound")
            ):
                yield app, job


def _has_queue(channel: Any, original: Callable[..., bool], queue: str, **options: Any) -> bool:
    return original(channel, queue, **options) or any(_waiting(queue))


def _size(channel: Any, original: Callable[..., int], queue: str) -> int:
    return original(channel, queue) + sum(1 for _ in _waiting(queue))


def _purge(channel: Any, original: Callable[..., int], queue: str) -> int:
    return original(channel, queue) + sum(store.purge(queue) for _, store in _stores())


def _get(channel: Any, original: Callable[..., Any], queue: str, timeout: Any = None) -> Any:
    try:
        return original(channel, queue, timeout)
    except Empty:
        with _taking:
            first = next(_waiting(queue), None)
            if first is None:
                raise
            _move_to_kombu(channel, *first)
            message = original(channel, queue, timeout)
    return _with_reprs(message, *first)


def _with_reprs(message: Any, app: Celery, job: JobRecord) -> Any:
    """Add ``argsrepr`` and ``kwargsrepr``, which a job has only if its caller set them."""
    args, kwargs = _received(app, job).arguments
    for name, value in (("argsrepr", tuple(args)), ("kwargsrepr", kwargs)):
        message["headers"][name] = message["headers"].get(name) or saferepr(value)
    return message


def _received(app: Celery, job: JobRecord) -> ReceivedJob:
    return ReceivedJob(engine_for(app), delivery_of(job), load(job.envelope), "")


def _put(
    channel: Any, original: Callable[..., None], queue: str, message: Any, **options: Any
) -> None:
    """A task that a consumer requeues returns to the store, where workers find it."""
    is_requeued = isinstance(message, dict) and message.get("redelivered")
    if is_requeued and {"task", "id"} <= message["headers"].keys() and (stores := _stores()):
        requeued = BrokerMessage.from_kombu(channel.message_to_python(message))
        store_message(stores[-1][0], requeued, queue)
    else:
        original(channel, queue, message, **options)


def _move_to_kombu(channel: Any, app: Celery, job: JobRecord) -> None:
    """Publish a job, with the rest of its chain, and then delete it from the store."""
    store, producer = engine_for(app).transport, app.amqp.Producer(channel, auto_declare=False)
    workflow = JobFilter(workflow=job.workflow, states=UNFINISHED)
    jobs = list(pages(store, workflow)) if job.workflow else []
    others = [each for each in jobs if each.id != job.id]
    is_chain = all(each.state is JobState.WAITING for each in others)
    if others and is_chain and not load(job.envelope).after and fits_in_messages(jobs):
        publish_workflow(app, producer, jobs, lambda _: {}, {})
    else:
        jobs = [job]
        publish_job(app, producer, job, _received(app, job))
    ids = [each.id for each in jobs]
    store.revoke(ids, by="kombu")
    store.forget(ids)
