"""``redis://``, ``rediss://`` and ``sentinel://``: results in Redis, in Celery's format.

A record is stored under ``celery-task-meta-<id>`` and published on the channel of that name.
Waiting clients get it immediately, and later ones read the key.
"""

from __future__ import annotations

import time  # noqa: F401  # applications patch time.sleep here
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property, partial
from typing import Any
from urllib.parse import parse_qsl
from uuid import uuid4

from kombu.utils.encoding import bytes_to_str
from kombu.utils.functional import retry_over_time
from kombu.utils.imports import symbol_by_name

from celery import states
from celery._bridge.app.redact import mask_url
from celery._bridge.execution.outages import reraise_outage
from celery._bridge.results.retries import is_waiting, limited_pause
from celery._state import task_join_will_block
from celery.canvas import maybe_signature
from celery.exceptions import BackendStoreError, ChordError, ImproperlyConfigured
from celery.utils.log import get_logger
from celery.utils.time import humanize_seconds
from celery.versions import __version__
from taskmq.base.package_data import read_text
from taskmq_celery.execution.shutdown_deadline import can_requeue

from . import base, redis_transactions
from .asynchronous import AsyncBackendMixin
from .base import BaseKeyValueStoreBackend, _create_chord_error_with_cause
from .drivers import optional_module
from .redis_batches import Batch, batch_with, current_batch
from .redis_consumer import PROBE_ID, ResultConsumer
from .redis_interruptions import interruptible
from .redisurl import conf_params, driver_params, merged_url, ssl_params

__all__ = ("RedisBackend", "SentinelBackend")

logger = get_logger(__name__)

E_REDIS_MISSING = (
    "You need to install the redis library in order to use the Redis result store backend."
)
E_REDIS_SENTINEL_MISSING = (
    "You need to install the redis library with support of sentinel in order to use the Redis "
    "result store backend."
)
E_CLUSTER_NODE = "result_backend names one node of a Redis Cluster: write rediscluster:// instead"
E_LOST = "Connection to Redis lost: Retry (%s/%s) %s."
W_DECODED = (
    "result_compression is ignored: with decode_responses, Redis cannot return binary values"
)

CHORD_DONE_TTL = 24 * 3600
"""Seconds to remember that a chord's body was sent, when chord keys have no expiry."""

GREEN_CONNECTIONS = 32
"""Connections that the greenlets of a worker share, unless ``redis_max_connections`` is set."""
CLAIM_POLL = 0.1

STORE_RESULT_LUA = read_text("celery.backends", "lua/store_result.lua")
CHORD_PART_RETURN_LUA = read_text("celery.backends", "lua/chord_part.lua")
CHORD_ADD_LUA = read_text("celery.backends", "lua/chord_add.lua")
CHORD_CLEANUP_LUA = read_text("celery.backends", "lua/chord_cleanup.lua")
CHORD_CLAIM_EXTEND_LUA = read_text("celery.backends", "lua/chord_extend.lua")


_redis = optional_module("redis")
SSL_CONNECTION = _redis.connection.SSLConnection if _redis else None
MOVED: Any = _redis.exceptions.MovedError if _redis else ()


class RedisBackend(BaseKeyValueStoreBackend, AsyncBackendMixin):
    """Stores records in Redis."""

    ResultConsumer: Any = ResultConsumer
    redis: Any = _redis
    connection_class_ssl: Any = SSL_CONNECTION

    max_connections: int | None = None
    supports_autoexpire = True
    supports_native_join = True
    supports_result_compression = True
    supports_failure_expires = True
    stores_chord_parts = True

    _MAX_STR_VALUE_SIZE = 512 * 1024 * 1024
    """The largest value that Redis accepts."""

    def __init__(
        self,
        host: str | None = None,
        port: int | None = None,
        db: int | None = None,
        password: str | None = None,
        max_connections: int | None = None,
        url: str | None = None,
        connection_pool: Any = None,
        **kwargs: Any,
    ) -> None:
        super().__init__(expires_type=int, **kwargs)
        if self.redis is None:
            raise ImproperlyConfigured(E_REDIS_MISSING.strip())
        if host and "://" in host:
            url, host = host, None
        conf = self.app.conf
        self.max_connections = (
            max_connections or conf.get("redis_max_connections", None) or self.max_connections
        )
        self._ConnectionPool = connection_pool
        self.connparams: dict[str, Any] = {
            **conf_params(conf, host, port, db, password),
            "max_connections": self.max_connections,
            **driver_params(__version__),
        }
        use_ssl = conf.get("redis_backend_use_ssl", None)
        if use_ssl:
            self.connparams.update(use_ssl, connection_class=self.connection_class_ssl)
        if url:
            self.connparams = self._params_from_url(url, self.connparams)
        if self.connparams.get("connection_class") is self.connection_class_ssl and (
            self.connection_class_ssl is not None
        ):
            self.connparams = ssl_params(self.connparams)
        if self.connparams.get("decode_responses") and self.compression:
            logger.warning(W_DECODED)
            self.compression = None
        self.url = url
        self.failure_expires = self._failure_expires()
        self.connection_errors, self.channel_errors = self._error_classes()
        self.result_consumer = self.ResultConsumer(
            self, self.app, self.accept, self._pending_results, self._pending_messages
        )

    def _params_from_url(self, url: str, defaults: Any) -> dict[str, Any]:
        """The connection parameters from a URL; subclasses override it."""
        return merged_url(url, defaults, self.redis, self.connection_class_ssl)

    def _failure_expires(self) -> Any:
        configured = self.app.conf.get("result_failure_expires", None)
        return self.expires if configured is None else self.prepare_expires(configured, int)

    def _error_classes(self) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
        errors = symbol_by_name("kombu.transport.redis:get_redis_error_classes")()
        extra = self._transport_options.get("additional_connection_errors") or ()
        if isinstance(extra, (str, type)):
            extra = (extra,)
        return (*errors.connection_errors, *filter(None, map(_error_class, extra))), (
            *errors.channel_errors,
        )

    # -- the connection ----------------------------------------------------------------------

    @property
    def _transport_options(self) -> dict[str, Any]:
        return self.app.conf.get("result_backend_transport_options", None) or {}

    @property
    def ConnectionPool(self) -> Any:  # noqa: N802  # Celery's name
        """The connection pool class."""
        if self._ConnectionPool is None:
            self._ConnectionPool = self.redis.ConnectionPool
        return self._ConnectionPool

    @cached_property
    def client(self) -> Any:
        """The redis-py client."""
        return self._create_client(**self.connparams)

    def _create_client(self, **params: Any) -> Any:
        pool = self._get_pool(**params)
        if _redis is not None and isinstance(pool, _redis.ConnectionPool):
            from taskmq.transports.redis.demotion import follow_primary  # needs redis-py
            from taskmq_celery.wire.redis.sentinel_pools import share_sentinels

            probe_key = bytes_to_str(self.task_keyprefix) + PROBE_ID
            follow_primary(pool, probe_key, sentinels=share_sentinels(pool))
            pool.connection_class = interruptible(pool.connection_class, _redis.TimeoutError)
        return self._get_client()(connection_pool=pool)

    def _is_outdated(self, connection: object) -> bool:
        """Whether a subscriber's connection leads to a primary that has become a replica."""
        from taskmq.transports.redis.demotion import FollowsPrimary  # needs redis-py

        return isinstance(connection, FollowsPrimary) and connection.is_outdated

    def _get_client(self) -> Any:
        return self.redis.StrictRedis

    def _get_pool(self, **params: Any) -> Any:
        if self.app._is_green_worker and self.ConnectionPool is _redis.ConnectionPool:
            limit = max(2, params.pop("max_connections", None) or GREEN_CONNECTIONS)
            return _redis.BlockingConnectionPool(limit, timeout=None, **params)
        return self.ConnectionPool(**params)

    def close(self) -> None:
        self.result_consumer.stop()
        client = vars(self).pop("client", None)
        if client is not None:
            client.connection_pool.disconnect()

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, self.connection_errors)

    _retry_policy: dict[str, Any] | None = None

    @property
    def retry_policy(self) -> dict[str, Any]:
        """The retry policy for commands."""
        if self._retry_policy is None:
            given = self._transport_options.get("retry_policy") or {}
            self._retry_policy = {**BaseKeyValueStoreBackend.retry_policy, **given}
        return self._retry_policy

    @retry_policy.setter
    def retry_policy(self, policy: dict[str, Any]) -> None:
        self._retry_policy = policy

    def ensure(self, fun: Any, args: Any, **policy: Any) -> Any:
        """Return ``fun(*args)``, retrying on connection errors."""
        policy = {**self.retry_policy, **policy}
        on_error = partial(self.on_connection_error, policy.get("max_retries"))
        try:
            return retry_over_time(fun, self.connection_errors, args, {}, on_error, **policy)
        except MOVED as error:
            raise ImproperlyConfigured(E_CLUSTER_NODE) from error

    def on_connection_error(
        self, max_retries: int | None, exc: BaseException, intervals: Any, retries: int
    ) -> float:
        """Log a lost connection, and return the seconds until the next attempt."""
        pause = limited_pause(next(intervals), exc)
        logger.error(E_LOST, retries, max_retries or "Inf", humanize_seconds(pause, "in "))
        return pause

    def _repeatable(self, command: Callable[..., Any], *args: Any) -> Any:
        """Run a command that is safe to repeat: by the retry policy while the caller waits for a
        result, and otherwise once more, since the connection may have been cut while idle."""
        if is_waiting():
            return self.ensure(command, args)
        try:
            return command(*args)
        except MOVED as error:
            raise ImproperlyConfigured(E_CLUSTER_NODE) from error
        except _redis.ConnectionError:
            self.client.connection_pool.disconnect(inuse_connections=False)
            return command(*args)

    # -- records -----------------------------------------------------------------------------

    def on_task_call(self, producer: Any, task_id: str) -> None:
        if not task_join_will_block():
            self.result_consumer.consume_from(task_id)

    @contextmanager
    def _in_batch(self, task_ids: Sequence[str], *, reads: bool) -> Iterator[None]:
        """See `taskmq_celery.wire.backend_batches.batched`. Not with a custom client."""
        if type(self.client) is not _redis.Redis or current_batch.get() is not None:
            yield
            return
        keys = [key for each in task_ids for key in self._spellings(self.get_key_for_task(each))]
        payloads = dict(zip(keys, self.mget(keys), strict=True)) if reads else {}
        token = current_batch.set(batch := Batch(self, frozenset(keys), payloads))
        try:
            yield
        finally:
            current_batch.reset(token)
            if written := batch.written():
                self.ensure(self._set_all, (written,))
            if deleted := batch.deleted():
                self._repeatable(self.client.delete, *deleted)

    def get(self, key: Any) -> Any:
        if (batch := batch_with(self, key)) and key in batch.payloads:
            return batch.payloads[key]
        return self._repeatable(self.client.get, key)

    def mget(self, keys: Any) -> Any:
        return self._repeatable(self.client.mget, keys)

    def _set_with_state(self, key: Any, value: Any, state: Any) -> Any:
        # Subclasses written for Celery 5.6 override `set` and `_set` without that parameter.
        if state == states.FAILURE and self.failure_expires != self.expires:
            return self.set(key, value, expires=self.failure_expires)
        return self.set(key, value)

    def set(self, key: Any, value: Any, expires: Any = None, **retry_policy: Any) -> Any:
        if isinstance(value, (str, bytes)) and len(value) > self._MAX_STR_VALUE_SIZE:
            raise BackendStoreError("value too large for Redis backend")
        arguments = (key, value) if expires is None else (key, value, expires)
        return self.ensure(self._set, arguments, **retry_policy)

    def _set(self, key: Any, value: Any, expires: Any = None) -> None:
        expires = self.expires if expires is None else expires
        if batch := batch_with(self, key):
            batch.change(key, value, expires)
        else:
            self._set_all([(key, value, expires)])

    def _set_all(self, entries: Sequence[tuple[Any, Any, Any]]) -> None:
        """Store and publish each value under its key, with its seconds to live."""
        script_refused = False
        if self._use_store_script and all(isinstance(each[2] or 0, int) for each in entries):
            keys = [key for key, _, _ in entries]
            arguments = [each for _, value, expires in entries for each in (value, expires or 0)]
            try:
                self.client.eval(STORE_RESULT_LUA, len(keys), *keys, *arguments)
            except _redis.ResponseError:
                script_refused = True
            else:
                return
        with self.client.pipeline() as pipe:
            for key, value, expires in entries:
                pipe.set(key, value, ex=expires or None)
                pipe.publish(key, value)
            pipe.execute()
        if script_refused:
            self._use_store_script = False

    @cached_property
    def _use_store_script(self) -> bool:
        """Whether to store a result with one script call instead of a four-command transaction.

        A custom client may override ``set`` or ``pipeline``, so it gets the transaction.
        """
        return _redis is not None and type(self.client) is _redis.Redis and self._runs_lua

    @cached_property
    def _runs_lua(self) -> bool:
        """True until the server refuses a script, unless the option ``lua`` is off."""
        in_url = dict(parse_qsl((self.url or "").partition(";")[0].partition("?")[2]))
        option = {**self._transport_options, **in_url}.get("lua")
        from taskmq.transports.redis.options import lua_option

        return option is None or lua_option(option, "result_backend") is not False

    def _atomically(
        self, script: Callable[..., Any], transaction: Callable[..., Any], keys: Any, args: Any
    ) -> Any:
        """Run a script, or its counterpart in `redis_transactions` if the server runs no Lua."""
        if self._runs_lua:
            try:
                return script(keys=keys, args=args, client=self.client)
            except _redis.ResponseError as error:
                from taskmq.transports.redis.errors import denies_command

                if not denies_command(error):
                    raise
                self._runs_lua = False
        return transaction(self.client, keys, args)

    def forget(self, task_id: str) -> None:
        super().forget(task_id)
        self.result_consumer.cancel_for(task_id)

    def delete(self, key: Any) -> Any:
        if batch := batch_with(self, key):
            return batch.change(key, None)
        return self._repeatable(self.client.delete, key)

    def incr(self, key: Any) -> Any:
        return self.client.incr(key)

    def expire(self, key: Any, value: Any) -> Any:
        return self._repeatable(self.client.expire, key, value)

    # -- chords ------------------------------------------------------------------------------

    def add_to_chord(self, group_id: str, result: Any) -> None:
        self.client.incr(self.get_key_for_group(group_id, ".t"), 1)

    def add_to_chord_once(self, group_id: str, result: Any) -> None:
        """`add_to_chord` that can be repeated for the same result."""
        keys = [self.get_key_for_group(group_id, name) for name in (".t", ".d", ".c")]
        script = partial(_eval, CHORD_ADD_LUA)
        self._atomically(script, redis_transactions.add_part, keys, [result.id])

    def reopen_chord(self, group_id: str) -> None:
        """Forget that a chord with this id has finished: it is being applied again."""
        self.ensure(self.delete, (self.get_key_for_group(group_id, ".c"),))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self.ensure(self._set_chord_size, (group_id, chord_size))

    def _set_chord_size(self, group_id: str, chord_size: int) -> None:
        with self.client.pipeline() as pipe:
            pipe.delete(self.get_key_for_group(group_id, ".c"))
            pipe.set(
                self.get_key_for_group(group_id, ".s"),
                chord_size,
                ex=self.prepare_expires(self.chord_expires, int) or None,
            )
            pipe.execute()

    def _set_chord_key(self, key: Any, value: Any) -> None:
        if len(value) > self._MAX_STR_VALUE_SIZE:
            raise BackendStoreError("value too large for Redis backend")
        expires = self.prepare_expires(self.chord_expires, int) or None
        self.ensure(partial(self.client.set, key, value, ex=expires), ())

    def apply_chord(self, header_result_args: Any, body: Any, **kwargs: Any) -> None:
        """A header with groups in it is saved: their results are joined later."""
        header = self.app.GroupResult(*header_result_args)
        if any(isinstance(each, base.GroupResult) for each in header.results):
            saved = self.encode({"result": header.as_tuple()})
            self._set_chord_key(self.get_key_for_group(header.id), saved)

    @cached_property
    def _chord_zset(self) -> bool:
        """Whether parts are kept in header order rather than completion order."""
        return bool(self._transport_options.get("result_chord_ordered", True))

    @cached_property
    def _chord_part_return_script(self) -> Any:
        return self.client.register_script(CHORD_PART_RETURN_LUA)

    @cached_property
    def _chord_cleanup_script(self) -> Any:
        return self.client.register_script(CHORD_CLEANUP_LUA)

    def on_chord_part_return(
        self, request: Any, state: Any, result: Any, propagate: Any = None, **kwargs: Any
    ) -> None:
        task_id, group_id, index = request.id, request.group, request.group_index
        if not group_id or not task_id:
            return
        keys = {
            name: self.get_key_for_group(group_id, name)
            for name in (".j", ".t", ".s", ".d", "", ".c")
        }
        part = self.encode([1, task_id, state, self.encode_result(result, state)])
        if len(part) > self._MAX_STR_VALUE_SIZE:
            raise BackendStoreError("value too large for Redis backend")
        chord_ttl = int(self.chord_expires or 0) or ""
        group_ttl = max(int(self.expires or 0), int(chord_ttl or 0)) if self.expires else ""
        token = uuid4().hex
        claim_ttl = int(2 * (self.app.conf.get("result_chord_join_timeout", None) or 3.0)) or 1
        score = "+inf" if index is None else index
        arguments = [task_id, part, 1 if self._chord_zset else "", score]
        count = partial(
            self._atomically,
            self._chord_part_return_script,
            redis_transactions.count_part,
            list(keys.values()),
            [*arguments, chord_ttl, group_ttl, claim_ttl, token],
        )
        ready, added, size, is_claimed = count()
        if size is None and self._restore_chord(keys[""], keys[".s"]):
            ready, added, size, is_claimed = count()
        while can_requeue() and not is_claimed and size and ready == int(size) + int(added or 0):
            # Another worker has claimed the body. If it died, its claim will expire.
            self._sleep(CLAIM_POLL)
            ready, added, size, is_claimed = count()
        if not is_claimed:
            return
        try:
            self._finish_chord(request, keys[".j"], int(size) + int(added or 0))
        except Exception:
            script, claim = partial(_eval, CHORD_CLAIM_EXTEND_LUA), [keys[".c"], keys[".s"]]
            self._atomically(script, redis_transactions.extend_claim, claim, [token, 1])
            raise  # the parts stay, for the next attempt
        self._atomically(
            self._chord_cleanup_script,
            redis_transactions.clean_up,
            [keys[name] for name in (".c", ".j", ".t", ".s", ".d")],
            [token, self._chord_done_expires],
        )

    def _restore_chord(self, header_key: bytes, size_key: bytes) -> bool:
        """Look elsewhere for what the sender of a chord has stored. Returns whether it is found."""
        return False

    @property
    def _chord_done_expires(self) -> int:
        """Seconds to remember that a chord's body was sent."""
        configured = self.app.conf.get("result_chord_expires", None)
        return (
            int((self.expires if configured is None else self.chord_expires) or CHORD_DONE_TTL) or 1
        )

    def _finish_chord(self, request: Any, key: Any, size: int) -> None:
        callback = maybe_signature(request.chord, app=self.app)
        try:
            values = self._chord_values(request.group, key, size)
        except ChordError as error:
            logger.exception("Chord %r raised: %r", request.group, error)
            self.chord_error_from_stack(callback, error)
        except Exception as error:
            if isinstance(error, self.connection_errors):
                reraise_outage(error)
            logger.exception("Chord %r raised: %r", request.group, error)
            reason = f"Join error: {error!r}"
            self.chord_error_from_stack(callback, _create_chord_error_with_cause(reason, error))
        else:
            self._send_body(callback, request.group, values)

    def _chord_values(self, group_id: str, key: Any, size: int) -> list[Any]:
        saved = base.GroupResult.restore(group_id, app=self.app)
        if saved is not None and can_requeue():
            return self._nested_values(saved, key, size)
        if saved is not None:
            join = saved.join_native if saved.supports_native_join else saved.join
            with base.allow_join_result():
                values: list[Any] = join(
                    timeout=self.app.conf.result_chord_join_timeout, propagate=True
                )
                return values
        return [self._unpack_chord_result(each, self.decode) for each in self._parts(key, size)]

    def _parts(self, key: Any, size: int) -> Any:
        read = self.client.zrangebyscore if self._chord_zset else self.client.lrange
        return read(key, *(("-inf", "+inf") if self._chord_zset else (0, size)))

    def _nested_values(self, saved: Any, key: Any, size: int) -> list[Any]:
        """The values of a header with groups in it, which Celery has saved. They are taken from the
        counted parts where possible, because the tasks' own records may have expired."""
        counted = {self.decode(each)[1]: each for each in self._parts(key, size)}

        def value_of(result: Any) -> Any:
            if isinstance(result, base.GroupResult):
                return list(map(value_of, result.results))
            if result.id in counted:
                return self._unpack_chord_result(counted[result.id], self.decode)
            return result.get(timeout=self.app.conf.result_chord_join_timeout)

        if self.expires:
            self.expire(self.get_key_for_group(saved.id), self.expires)
        with base.allow_join_result():
            return list(map(value_of, saved.results))

    def _unpack_chord_result(
        self,
        tup: Any,
        decode: Any,
        EXCEPTION_STATES: Any = states.EXCEPTION_STATES,  # noqa: N803  # Celery's name
        PROPAGATE_STATES: Any = states.PROPAGATE_STATES,  # noqa: N803  # Celery's name
    ) -> Any:
        _, task_id, state, value = decode(tup)
        if state in EXCEPTION_STATES:
            value = self.exception_to_python(value)
        if state in PROPAGATE_STATES:
            raise _create_chord_error_with_cause(f"Dependency {task_id} raised {value!r}", value)
        return value

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Any = None) -> Any:
        return super().__reduce__(
            args, {**(kwargs or {}), "expires": self.expires, "url": self.url}
        )


def _eval(source: str, keys: Any, args: Any, client: Any) -> Any:
    return client.eval(source, len(keys), *keys, *args)


def _error_class(given: Any) -> Any:
    """Resolve an exception class or its import path; ``None`` for anything else."""
    try:
        found = symbol_by_name(given) if isinstance(given, str) else given
    except (ImportError, AttributeError) as error:
        logger.warning("additional_connection_errors: %r is left out: %r", given, error)
        return None
    return found if isinstance(found, type) and issubclass(found, BaseException) else None


if _redis is not None:
    from redis.sentinel import SentinelManagedConnection

    class SentinelManagedSSLConnection(SentinelManagedConnection, _redis.SSLConnection):  # type: ignore[misc,name-defined]  # redis is an optional import
        """A TLS connection to the current master."""

    SENTINEL_SSL_CONNECTION: Any = SentinelManagedSSLConnection
else:
    SENTINEL_SSL_CONNECTION = None


class SentinelBackend(RedisBackend):
    """Stores records in the Redis master that Sentinel reports."""

    _SERVER_URI_SEPARATOR = ";"
    sentinel: Any = optional_module("redis.sentinel")
    connection_class_ssl = SENTINEL_SSL_CONNECTION

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        if self.sentinel is None:
            raise ImproperlyConfigured(E_REDIS_SENTINEL_MISSING.strip())
        super().__init__(*args, **kwargs)

    def as_uri(self, include_password: bool = False) -> str:
        urls = (self.url or "").split(self._SERVER_URI_SEPARATOR)
        if include_password:
            return self._SERVER_URI_SEPARATOR.join(urls)
        return self._SERVER_URI_SEPARATOR.join(mask_url(each).removesuffix("/") for each in urls)

    def _params_from_url(self, url: str, defaults: Any) -> dict[str, Any]:
        hosts = [
            super(SentinelBackend, self)._params_from_url(each, defaults)
            for each in url.split(self._SERVER_URI_SEPARATOR)
        ]
        shared = ("db", "username", "password", "credential_provider")
        params = {
            name: value for name, value in dict(defaults).items() if name not in ("host", "port")
        }
        for name in shared:
            if hosts[0].get(name) is not None:
                params[name] = hosts[0][name]
        if tls := {name: value for name, value in hosts[0].items() if name.startswith("ssl_")}:
            params |= {"ssl_cert_reqs": "required", **tls}
            params["connection_class"] = self.connection_class_ssl
        return {**params, "hosts": hosts}

    def _restore_chord(self, header_key: bytes, size_key: bytes) -> bool:
        """Celery's producers write to the old primary until its demotion."""
        from taskmq_celery.wire.redis.sentinel_pools import read_from_old_primary  # needs redis-py

        settings = {k: v for k, v in self.connparams.items() if k != "hosts" and v is not None}
        found = read_from_old_primary(self.client.connection_pool, settings, [header_key, size_key])
        for key, value in found.items():  # the size comes last, since it lets the chord finish
            self._set_chord_key(key, value)
        return size_key in found

    def _get_sentinel_instance(self, **params: Any) -> Any:
        from taskmq_celery.configuration.url_options import (  # it loads the engine
            options_of_servers,
            sentinel_kwargs,
        )

        options, use_ssl = self._transport_options, self.app.conf.get("redis_backend_use_ssl")
        hosts = [(each["host"], each["port"]) for each in params.pop("hosts")]
        return self.sentinel.Sentinel(
            hosts,
            min_other_sentinels=options.get("min_other_sentinels", 0),
            sentinel_kwargs=sentinel_kwargs(options_of_servers(self.url), options, use_ssl),
            **params,
        )

    def _get_pool(self, **params: Any) -> Any:
        sentinel = self._get_sentinel_instance(**params)
        params.pop("hosts", None)
        name = self._transport_options.get("master_name", None)
        given = {key: value for key, value in params.items() if value is not None}
        if self.app._is_green_worker:  # all greenlets share it, and this pool cannot make one wait
            from taskmq.transports.redis.connections import UNLIMITED  # needs redis-py

            given["max_connections"] = UNLIMITED
        return sentinel.master_for(
            service_name=name, redis_class=self._get_client(), **given
        ).connection_pool
