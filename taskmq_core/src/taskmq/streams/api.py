"""`Streams`: subscribe an app's handlers to Redis Streams, and publish entries."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from taskmq.app import App
from taskmq.base.validation import boolean, identifier, optional
from taskmq.base.warn_once import warn_once
from taskmq.errors import ConfigError
from taskmq.jobs.active_job import call_in_job
from taskmq.tasks.decorators import TaskBase, TaskDecorator, TaskOptions
from taskmq.tasks.task import FunctionTask
from taskmq.transport import Transport
from taskmq.transport.stream_stats import StreamStats
from taskmq.transport.to_thread import in_thread

from .decoding import Decode, Handler, entry_decoder, payload_decoder
from .depth import stats_of
from .entries import PAYLOAD, Entry
from .publishing import EntryEncoder, current_trace
from .server import Servers, StreamServer
from .subscription import Subscription, check_options, payload_type, start_id
from .transport import StreamTransport

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Streams"]


class HandlerOptions(TaskOptions, total=False):
    """All keywords of `App.task`."""

    bind: bool
    name: str | None
    base: TaskBase | None


class Streams:
    """The streams of one Redis deployment: ``url``, or else the app's store.

    No connection is opened until a worker starts or an entry is published.

    >>> streams = Streams(app)
    >>> @streams.subscribe("orders", group="billing", retry=Retry(max_attempts=5))
    ... def bill(order: Order) -> None: ...
    >>> streams.publish("orders", Order(id=7))
    """

    def __init__(self, app: App, url: str | None = None) -> None:
        given: object = app
        if not isinstance(given, App):
            raise ConfigError(f"Streams() takes a taskmq.App, got {given!r}")
        self._app = app
        self._url = url
        self._servers, self._publishers = Servers(is_consumer=True), Servers()
        self._subscriptions: list[Subscription] = []
        self._is_attached = False

    def subscribe(
        self,
        stream: str,
        *,
        group: str,
        start: str = "earliest",
        field: str | None = None,
        decoder: Callable[[Entry], Any] | None = None,
        owned: bool = False,
        **options: Unpack[HandlerOptions],
    ) -> TaskDecorator:
        """Call the decorated function at least once for each entry, as a member of ``group``.

        The function becomes a task of the app, and ``options`` are those of `App.task`. Its
        argument is ``decoder(entry)``, or the entry converted to the annotated type: the JSON in
        ``field``, or else the JSON in a lone ``payload`` field, or else all fields as an object.

        ``start`` applies only when the group is created: ``earliest``, ``latest``, or the id after
        which to begin. With ``owned=True``, entries are deleted once every group has acknowledged
        them. Raises `ConfigError`.
        """
        identifier("stream", stream)
        identifier("group", group)
        optional(identifier)("field", field)
        boolean("owned", owned)
        given: dict[str, Any] = dict(options)
        check_options(stream, given)
        position = start_id(start)
        if decoder is not None and (field is not None or not callable(decoder)):
            raise ConfigError(
                f"stream {stream!r}: decoder= must be a function of an Entry, without field="
            )

        def register(function: Callable[..., Any]) -> FunctionTask[..., Any]:
            self._check_unused(stream, group)
            if not self._is_attached:
                self._app.wrap_transport(self._wrap)
                self._is_attached = True
            task: Any = self._app.task(**given)(function)
            decode = self._decoder(task, field) if decoder is None else entry_decoder(decoder)
            task.__class__ = type(type(task).__name__, (Handler, type(task)), {})
            task.decode, task.stream = decode, stream
            task._taskmq_change(decoder=task._with_entries)
            server = partial(self._server, stream)
            self._subscriptions.append(Subscription(task, stream, group, position, owned, server))
            return cast("Handler", task)

        return cast("TaskDecorator", register)

    def _check_unused(self, stream: str, group: str) -> None:
        for other in self._subscriptions:
            if (other.stream, other.group) == (stream, group):
                raise ConfigError(
                    f"{other.handler.name!r} already reads stream {stream!r} as group {group!r}; "
                    "two handlers would each get some of the entries, so give each its own group"
                )

    def _decoder(self, task: FunctionTask[..., Any], field: str | None) -> Decode:
        try:
            return payload_decoder(payload_type(task), field, self._app.codecs.adapters)
        except TypeError as error:
            raise ConfigError(
                f"handler {task.name!r}: entries cannot be converted to its annotation ({error}); "
                "pass decoder="
            ) from None

    def _wrap(self, store: Transport) -> Transport:
        wrapper = store if isinstance(store, StreamTransport) else StreamTransport(store, self._app)
        wrapper.add(self._subscriptions, self._servers)
        return wrapper

    def _server(self, stream: str) -> StreamServer:
        return self._servers.get(self._url or self._app.config.transport, stream)

    def publish(
        self,
        stream: str,
        payload: Any,
        *,
        field: str | None = PAYLOAD,
        trace: Mapping[str, str] | None = None,
    ) -> str:
        """Append one entry, and return its id.

        ``payload`` goes into ``field``: ``str`` and ``bytes`` unchanged, anything else as JSON.
        With ``field=None``, each of its items becomes a field. ``traceparent`` and ``tracestate``
        are written beside it, from ``trace`` or the current span.

        Raises `EncodeError`, `ConfigError` and `TransportError`. After a timeout, the entry may
        have been added.
        """
        return self.publish_many(stream, [payload], field=field, trace=trace)[0]

    def publish_many(
        self,
        stream: str,
        payloads: Iterable[Any],
        *,
        field: str | None = PAYLOAD,
        trace: Mapping[str, str] | None = None,
    ) -> list[str]:
        """Like `publish`, for several entries. They are added atomically and in order."""
        identifier("stream", stream)
        if self._app.config.encryption_keys:
            message = "encryption_keys does not cover stream entries, which other programs read"
            warn_once("unencrypted_stream", "", f"{message}: encrypt secrets before you publish")
        encode = EntryEncoder(self._app.codecs.adapters).command
        trace = current_trace() if trace is None else trace
        commands = [encode(stream, payload, field, trace) for payload in payloads]
        if not commands:
            return []
        server = self._publishers.get(self._url or self._app.config.transport, stream)
        ids = call_in_job(partial(server.publish, commands), self._app._runtime)
        return [each.decode() for each in ids]

    async def apublish(
        self,
        stream: str,
        payload: Any,
        *,
        field: str | None = PAYLOAD,
        trace: Mapping[str, str] | None = None,
    ) -> str:
        """`publish` for asyncio callers, through a thread."""
        return await in_thread(self.publish, stream, payload, field=field, trace=trace)

    async def apublish_many(
        self,
        stream: str,
        payloads: Iterable[Any],
        *,
        field: str | None = PAYLOAD,
        trace: Mapping[str, str] | None = None,
    ) -> list[str]:
        """`publish_many` for asyncio callers, through a thread."""
        return await in_thread(self.publish_many, stream, payloads, field=field, trace=trace)

    def stats(self) -> list[StreamStats]:
        """The backlog of each subscription. An unavailable stream has its ``error`` set."""
        return [stats_of(each, self._app.config) for each in self._subscriptions]

    def close(self) -> None:
        """Close the connections. The next use reopens them."""
        self._servers.close()
        self._publishers.close()
