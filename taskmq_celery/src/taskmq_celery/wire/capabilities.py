"""The questions that the shim asks about an app's broker, and the answers for each kind.

`taskmq_celery.wire.mode` chooses the answers from the settings.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

__all__ = ["MESSAGE_BROKER", "REDIS", "REDIS_WITHOUT_LUA", "STORE", "Broker", "Mode"]


@dataclass(frozen=True, kw_only=True)
class Broker:
    """The part of a `Mode` that is known without a connection."""

    has_celery_queues: bool = False
    """kombu can connect to the broker, and Celery workers can consume from it."""
    can_hold_store: bool = False
    """A job store fits in the broker. Otherwise the settings have to name one beside it."""
    records_every_job: bool = False
    """The store has a record of every task that a worker takes, and can notify its waiters."""
    has_kombu_consumer: bool = False
    """A worker keeps each message unacknowledged in a kombu consumer, with a prefetch count."""
    has_lua_intake: bool = False
    """A worker moves messages from kombu's lists into the store with Lua (`wire.redis`)."""
    needs_store_without_lua: bool = False
    """The store in the broker has to use transactions instead of scripts."""
    ties_messages_to_connection: bool = False
    """Only the connection that received a message can acknowledge it or give it back."""
    reverses_priorities: bool = False
    """Priority 0 runs first. In the engine and on RabbitMQ, the highest runs first."""
    broadcasts_by_pubsub: bool = False
    """Control commands and events reach only the clients that are subscribed at that moment."""
    needs_socket_management: bool = False
    """kombu sets no socket timeouts, and leaves idle sockets open."""
    needs_connection_retries: bool = False
    """The engine's transport does not retry a refused connection by itself."""
    polls_rarely: bool = False
    """Celery's idle workers and waiting callers send no commands, so the shim polls rarely."""


@dataclass(frozen=True, kw_only=True)
class Mode(Broker):
    """How an app uses its broker. Whatever it does not send as messages becomes a native job."""

    sends_task_messages: bool
    """Single tasks and plain groups are Celery messages."""
    sends_canvas_messages: bool
    """Chains, chords, links and retries are Celery messages."""
    reason: str
    """The explanation that ``celery doctor`` prints."""

    @property
    def has_store(self) -> bool:
        """Whether every process of the app opens a job store."""
        return self.records_every_job or not self.sends_task_messages

    @property
    def advances_canvases_in_broker(self) -> bool:
        """Whether canvases are native workflows that Redis advances beside Celery's lists."""
        return self.has_lua_intake and not self.sends_canvas_messages


STORE = Broker(can_hold_store=True, records_every_job=True)
"""A URL that only the engine opens: PostgreSQL, SQLite, Redis Cluster, memory."""

REDIS = Broker(
    has_celery_queues=True,
    can_hold_store=True,
    records_every_job=True,
    has_lua_intake=True,
    reverses_priorities=True,
    broadcasts_by_pubsub=True,
    needs_socket_management=True,
    needs_connection_retries=True,
    polls_rarely=True,
)

REDIS_WITHOUT_LUA = replace(
    REDIS,
    records_every_job=False,
    has_kombu_consumer=True,
    has_lua_intake=False,
    needs_store_without_lua=True,
)

MESSAGE_BROKER = Broker(
    has_celery_queues=True, has_kombu_consumer=True, ties_messages_to_connection=True
)
"""RabbitMQ, SQS and kombu's other transports."""
