"""Remote control: inspect workers and send them commands.

Commands go through kombu in Celery's format, so Celery's tools work with these workers. Operations
that the store performs itself, such as revoking, need no running worker.
"""

from __future__ import annotations

import logging
import warnings
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any

from kombu import pidbox
from kombu.matcher import match

from celery._bridge.app.configured import properly_configured
from celery._bridge.control.revocation import revoke, revoke_stamped
from celery._bridge.engine import purge
from celery.exceptions import DuplicateNodenameWarning, ImproperlyConfigured
from celery.platforms import signals as os_signals
from celery.utils.text import pluralize
from taskmq.base.first_use import cached_property
from taskmq_celery import kombu_private
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.configuration.switches import is_exclusive, is_on
from taskmq_celery.wire.transient_queues import ListenerQueue

if TYPE_CHECKING:
    from .base import Celery

__all__ = ("Control", "Inspect", "flatten_reply")

TERM_SIGNAME = "SIGTERM"
"""The default signal for terminating a task."""

NO_BROADCAST = "%s:// cannot broadcast, so the remote control command %r reaches no worker"

logger = logging.getLogger(__name__)

W_DUPNODE = """Received multiple replies from node {}: {}.
Each worker needs a name of its own: give it one with the option -n."""

matches: Callable[[str, str, str | None], Any] = match  # type: ignore[assignment]  # takes str only

Replies = list[dict[str, Any]]


def _check_queues(conf: Any) -> None:
    if conf.control_queue_durable and is_exclusive(conf, "control_queue_exclusive", durable=True):
        raise ImproperlyConfigured(
            "control_queue_durable and control_queue_exclusive cannot both be set: an exclusive "
            "queue is deleted when its connection closes"
        )


def flatten_reply(reply: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Merge several workers' replies into one dict by node name, with a warning for duplicate
    names."""
    nodes: dict[str, Any] = {}
    duplicates: set[str] = set()
    for each in reply:
        duplicates.update(name for name in each if name in nodes)
        nodes.update(each)
    if duplicates:
        names = W_DUPNODE.format(pluralize(len(duplicates), "name"), ", ".join(sorted(duplicates)))
        warnings.warn(DuplicateNodenameWarning(names), stacklevel=2)
    return nodes


class Mailbox(pidbox.Mailbox):
    """kombu's mailbox, publishing through the app's pool, which is recreated after a fork."""

    def __init__(self, app: Celery) -> None:
        conf = app.conf
        _check_queues(conf)
        super().__init__(  # type: ignore[no-untyped-call]  # kombu is untyped
            conf.control_exchange,
            type="fanout",
            clock=app.clock,
            accept=conf.accept_content,
            serializer=conf.task_serializer,
            queue_ttl=conf.control_queue_ttl,
            queue_expires=conf.control_queue_expires,
            reply_queue_ttl=conf.control_queue_ttl,
            reply_queue_expires=conf.control_queue_expires,
        )
        self.queue_durable = conf.control_queue_durable
        self.queue_exclusive = is_exclusive(
            conf, "control_queue_exclusive", durable=self.queue_durable
        )
        self._app = app

    def get_queue(self, hostname: str) -> Any:
        return self._configured(super().get_queue(hostname))  # type: ignore[no-untyped-call]  # kombu

    def get_reply_queue(self) -> Any:
        return self._configured(super().get_reply_queue())  # type: ignore[no-untyped-call]  # kombu

    def _configured(self, queue: Any) -> Any:
        """Apply the queue settings that kombu's mailbox lacks before 5.6."""
        queue.durable = self.queue_durable
        queue.exclusive = self.queue_exclusive
        queue.auto_delete = not self.queue_durable
        is_chosen = self._app.conf.value_set_for("control_queue_exclusive")
        return queue if is_chosen else ListenerQueue(**queue.as_dict())  # type: ignore[no-untyped-call]  # kombu

    uses_pool = True
    """False to publish on the connection that it is bound to."""

    @property
    def producer_pool(self) -> Any:
        return self._app.producer_pool if self.uses_pool else None


class Inspect:
    """``app.control.inspect()``. Each method returns a dict of replies by worker, or ``None`` if no
    worker replies within ``timeout`` seconds.

    By default all workers are queried. ``destination`` selects them by name, and ``pattern`` by a
    ``matcher`` (``glob`` or ``pcre``). ``limit`` is the number of replies to wait for.
    """

    app: Any = None

    def __init__(
        self,
        destination: Any = None,
        timeout: float = 1.0,
        callback: Callable[[Any], Any] | None = None,
        connection: Any = None,
        app: Celery | None = None,
        limit: int | None = None,
        pattern: str | None = None,
        matcher: str | None = None,
    ) -> None:
        self.app = app or self.app
        self.destination = destination
        self.timeout = timeout
        self.callback = callback
        self.connection = connection
        self.limit = limit
        self.pattern = pattern
        self.matcher = matcher

    def _prepare(self, reply: Replies | None) -> Any:
        if not reply:
            return None
        by_node = flatten_reply(reply)
        if isinstance(self.destination, str):  # one worker was asked
            return by_node.get(self.destination)
        if self.pattern:
            return {
                node: node_reply
                for node, node_reply in by_node.items()
                if matches(node, self.pattern, self.matcher)
            }
        return by_node

    def _request(self, command: str, **arguments: Any) -> Any:
        return self._prepare(
            self.app.control.broadcast(
                command,
                arguments=arguments,
                destination=self.destination,
                callback=self.callback,
                connection=self.connection,
                limit=self.limit,
                timeout=self.timeout,
                reply=True,
                pattern=self.pattern,
                matcher=self.matcher,
            )
        )

    def report(self) -> Any:
        """Versions and settings, as text."""
        return self._request("report")

    def clock(self) -> Any:
        """The logical clock."""
        return self._request("clock")

    def active(self, safe: bool | None = None) -> Any:
        """The running tasks. With ``safe``, arguments are strings."""
        return self._request("active", safe=safe)

    def scheduled(self, safe: bool | None = None) -> Any:
        """The tasks whose ETA is in the future."""
        return self._request("scheduled", **_without_none(safe=safe))

    def reserved(self, safe: bool | None = None) -> Any:
        """The tasks that a worker holds and has not started."""
        return self._request("reserved", **_without_none(safe=safe))

    def stats(self) -> Any:
        """Statistics of the process, its pool and its broker."""
        return self._request("stats")

    def revoked(self) -> Any:
        """The ids of revoked tasks."""
        return self._request("revoked")

    def registered(self, *taskinfoitems: str) -> Any:
        """The names of the registered tasks, each with the requested attributes."""
        return self._request("registered", taskinfoitems=taskinfoitems)

    registered_tasks = registered

    def ping(self, destination: Any = None) -> Any:
        """Check that workers respond. Each replies ``{"ok": "pong"}``."""
        if destination:
            self.destination = destination
        return self._request("ping")

    def active_queues(self) -> Any:
        """The queues that each worker consumes."""
        return self._request("active_queues")

    def query_task(self, *ids: Any) -> Any:
        """The ``(state, details)`` of these tasks, by id."""
        several = len(ids) == 1 and isinstance(ids[0], (list, tuple))
        return self._request("query_task", ids=ids[0] if several else ids)

    def conf(self, with_defaults: bool = False) -> Any:
        """The settings; passwords and keys are masked."""
        return self._request("conf", with_defaults=with_defaults)

    def hello(self, from_node: str, revoked: Any = None) -> Any:
        """Exchange revoked ids between ``from_node`` and the other workers."""
        return self._request("hello", from_node=from_node, revoked=revoked)

    def memsample(self) -> Any:
        """Record each worker's memory use. Needs psutil on the worker."""
        return self._request("memsample")

    def memdump(self, samples: int = 10) -> Any:
        """The samples that `memsample` has recorded."""
        return self._request("memdump", samples=samples)

    def objgraph(self, type: str = "Request", n: int = 200, max_depth: int = 10) -> Any:
        """Draw the references to objects of a type. Needs objgraph on the worker."""
        return self._request("objgraph", num=n, max_depth=max_depth, type=type)


class Control:
    """``app.control``. Methods wait for replies only with ``reply=True``.

    Every method takes the keywords of `broadcast`. If the broker cannot broadcast, commands for
    workers log a warning and get no reply; `purge` and the revoke methods still work.
    """

    Mailbox = Mailbox

    def __init__(self, app: Celery | None = None) -> None:
        self.app: Any = app
        if app is not None:
            _check_queues(app.conf)

    @cached_property
    def mailbox(self) -> Any:
        """The kombu mailbox. ``mailbox(connection)`` binds it to a connection."""
        return self.Mailbox(self.app)

    @cached_property
    def inspect(self) -> Any:
        """`Inspect`, bound to the app."""
        return self.app.subclass_with_self(Inspect, reverse="control.inspect")

    # -- operations on the store -------------------------------------------------------------

    def purge(self, connection: Any = None) -> int:
        """Delete the waiting jobs in the app's queues, and return their number."""
        with properly_configured():
            return purge(self.app, list(self.app.amqp.queues.consume_from))

    discard_all = purge

    def revoke(
        self,
        task_id: str | Iterable[str],
        destination: Any = None,
        terminate: bool = False,
        signal: str = TERM_SIGNAME,
        **kwargs: Any,
    ) -> Any:
        """Revoke tasks, so that no worker runs them. With ``terminate``, also stop running ones.

        The revocation is stored before this returns, and every worker applies it to the calls
        made until now. It is also broadcast, if possible, so that running workers can ``reply`` and
        can refuse tasks with these ids that are sent in the next three hours. With a
        ``destination``, only those workers are notified, and nothing is stored here.
        """
        is_single = isinstance(task_id, str) or not isinstance(task_id, Iterable)
        ids = [str(task_id)] if is_single else [str(each) for each in task_id]
        if self._is_stored(destination, kwargs):
            with properly_configured():
                revoke(self.app, ids, **termination(terminate, signal))
        task_ids = ids[0] if is_single else ids
        payload = {"task_id": task_ids, "terminate": terminate, "signal": signal}
        return self._broadcast_revocation("revoke", payload, destination, kwargs)

    def revoke_by_stamped_headers(
        self,
        headers: Mapping[str, Any],
        destination: Any = None,
        terminate: bool = False,
        signal: str = TERM_SIGNAME,
        **kwargs: Any,
    ) -> Any:
        """Revoke the unfinished tasks that carry one of these stamps.

        If the broker can broadcast, running workers also refuse such tasks that are sent later.
        """
        if self._is_stored(destination, kwargs):
            with properly_configured():
                revoke_stamped(self.app, headers, **termination(terminate, signal))
        payload = {"headers": headers, "terminate": terminate, "signal": signal}
        return self._broadcast_revocation("revoke_by_stamped_headers", payload, destination, kwargs)

    def terminate(
        self,
        task_id: str | Iterable[str],
        destination: Any = None,
        signal: str = TERM_SIGNAME,
        **kw: Any,
    ) -> Any:
        """Revoke tasks, and stop them if they are running."""
        return self.revoke(task_id, destination=destination, terminate=True, signal=signal, **kw)

    def _is_stored(self, destination: Any, options: Mapping[str, Any]) -> bool:
        """Whether a revocation goes to the store. Without broadcasts, that is the only way."""
        conf, is_directed = self.app.conf, destination or options.get("pattern")
        with properly_configured():
            is_wanted = is_on(conf, "taskmq_store_revocations") and not is_directed
        return is_wanted or not carries_control(conf.broker_write_url)

    def _broadcast_revocation(
        self,
        command: str,
        payload: dict[str, Any],
        destination: Any,
        options: dict[str, Any],
    ) -> Any:
        """Broadcast a revocation, if the broker supports that."""
        if not carries_control(self.app.conf.broker_write_url):
            return None
        return self.broadcast(command, arguments=payload, destination=destination, **options)

    # -- commands for workers ----------------------------------------------------------------

    def ping(self, destination: Any = None, timeout: float = 1.0, **kwargs: Any) -> Any:
        """Ping all workers, and return ``[{name: {"ok": "pong"}}, …]``."""
        options = {"reply": True, "timeout": timeout, **kwargs}
        return self.broadcast("ping", arguments={}, destination=destination, **options)

    def election(self, id: str, topic: str, action: Any = None, connection: Any = None) -> Any:
        """Elect one worker to perform an action."""
        payload = {"id": id, "topic": topic, "action": action}
        return self.broadcast(
            "election", arguments=payload, destination=None, connection=connection
        )

    def rate_limit(
        self, task_name: str, rate_limit: Any, destination: Any = None, **kwargs: Any
    ) -> Any:
        """Set a task's rate limit in each worker."""
        payload = {"task_name": task_name, "rate_limit": rate_limit}
        return self.broadcast("rate_limit", arguments=payload, destination=destination, **kwargs)

    def time_limit(
        self,
        task_name: str,
        soft: float | None = None,
        hard: float | None = None,
        destination: Any = None,
        **kwargs: Any,
    ) -> Any:
        """Set a task's time limits, in seconds."""
        payload = {"task_name": task_name, "soft": soft, "hard": hard}
        return self.broadcast("time_limit", arguments=payload, destination=destination, **kwargs)

    def add_consumer(
        self,
        queue: str,
        exchange: str | None = None,
        exchange_type: str = "direct",
        routing_key: str | None = None,
        options: Mapping[str, Any] | None = None,
        destination: Any = None,
        **kwargs: Any,
    ) -> Any:
        """Make workers consume from another queue."""
        payload = {
            "queue": queue,
            "exchange": exchange,
            "exchange_type": exchange_type,
            "routing_key": routing_key,
            **(options or {}),
        }
        return self.broadcast("add_consumer", arguments=payload, destination=destination, **kwargs)

    def cancel_consumer(self, queue: str, destination: Any = None, **kwargs: Any) -> Any:
        """Make workers stop consuming from a queue."""
        return self.broadcast(
            "cancel_consumer", arguments={"queue": queue}, destination=destination, **kwargs
        )

    def pool_grow(self, n: int = 1, destination: Any = None, **kwargs: Any) -> Any:
        """Add ``n`` slots to each pool."""
        return self.broadcast("pool_grow", arguments={"n": n}, destination=destination, **kwargs)

    def pool_shrink(self, n: int = 1, destination: Any = None, **kwargs: Any) -> Any:
        """Remove ``n`` slots from each pool."""
        return self.broadcast("pool_shrink", arguments={"n": n}, destination=destination, **kwargs)

    def pool_restart(
        self,
        modules: Iterable[str] | None = None,
        reload: bool = False,
        reloader: Any = None,
        destination: Any = None,
        **kwargs: Any,
    ) -> Any:
        """Replace each pool's child processes."""
        payload = {"modules": modules, "reload": reload, "reloader": reloader}
        return self.broadcast("pool_restart", arguments=payload, destination=destination, **kwargs)

    def autoscale(self, max: int, min: int, destination: Any = None, **kwargs: Any) -> Any:
        """Set each autoscaler's bounds."""
        return self.broadcast(
            "autoscale", arguments={"max": max, "min": min}, destination=destination, **kwargs
        )

    def shutdown(self, destination: Any = None, **kwargs: Any) -> Any:
        """Make workers finish their running tasks and stop."""
        return self.broadcast("shutdown", arguments={}, destination=destination, **kwargs)

    def heartbeat(self, destination: Any = None, **kwargs: Any) -> Any:
        """Request a heartbeat event from the workers."""
        return self.broadcast("heartbeat", arguments={}, destination=destination, **kwargs)

    def enable_events(self, destination: Any = None, **kwargs: Any) -> Any:
        """Make workers send task events."""
        return self.broadcast("enable_events", arguments={}, destination=destination, **kwargs)

    def disable_events(self, destination: Any = None, **kwargs: Any) -> Any:
        """Make workers stop sending task events."""
        return self.broadcast("disable_events", arguments={}, destination=destination, **kwargs)

    def broadcast(
        self,
        command: str,
        arguments: Mapping[str, Any] | None = None,
        destination: Any = None,
        connection: Any = None,
        reply: bool = False,
        timeout: float | None = 1.0,
        limit: int | None = None,
        callback: Callable[[Any], Any] | None = None,
        channel: Any = None,
        pattern: str | None = None,
        matcher: str | None = None,
        **extra_kwargs: Any,
    ) -> Any:
        """Send a command to all workers, or to the ones that ``destination`` or ``pattern``
        selects.

        With ``reply``, returns ``[{name: reply}, …]``. Collecting stops after ``limit`` replies, or
        after ``timeout`` seconds without one. ``callback`` is called with each reply.
        """
        url = self.app.conf.broker_write_url
        if not carries_control(url):
            scheme = str(url if isinstance(url, str) else url[0]).partition(":")[0]
            logger.warning(NO_BROADCAST, scheme, command)
            return [] if reply else None
        with self.app.connection_or_acquire(connection) as open_connection:
            mailbox = self.mailbox(open_connection)
            # A pooled connection would stay open, without heartbeats, after the caller's is closed.
            mailbox.uses_pool = connection is None or url != self.app.conf.broker_read_url
            return kombu_private.broadcast(
                mailbox,
                command,
                {**(arguments or {}), **extra_kwargs},
                destination,
                reply,
                timeout,
                limit,
                callback,
                channel=channel,
                **_without_none(pattern=pattern, matcher=matcher),
            )


def termination(terminate: Any, signal: Any) -> dict[str, Any]:
    """The store's form of these arguments of ``revoke``. Raises for an unknown signal."""
    signum = os_signals.signum((terminate and signal) or TERM_SIGNAME)
    return {"terminate": bool(terminate), "signum": signum}


def _without_none(**options: Any) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value is not None}
