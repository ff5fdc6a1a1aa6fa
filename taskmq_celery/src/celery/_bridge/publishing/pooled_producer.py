"""The producer of ``app.producer_pool``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, TypeAlias

from kombu.entity import Exchange
from kombu.messaging import Producer

__all__ = ("PooledProducer",)

if TYPE_CHECKING:  # kombu's annotations of these classes are incomplete
    _Exchange: TypeAlias = Any
    _Producer: TypeAlias = Any
else:
    _Exchange, _Producer = Exchange, Producer


class _OwnExchange(_Exchange):  # type: ignore[misc]  # see _Exchange
    """The default exchange of a single producer, so it needs no copy for each channel."""

    def bind(self, channel: Any) -> _OwnExchange:
        if self.is_bound:
            self.revive(channel)
        else:
            self.maybe_bind(channel)
        return self


class PooledProducer(_Producer):  # type: ignore[misc]  # see _Producer
    """Avoids the copies of its exchange and of the queue that kombu makes for every message."""

    def __init__(self, channel: Any, exchange: Any = None, *args: Any, **kwargs: Any) -> None:
        exchange = _OwnExchange("") if exchange is None else exchange
        super().__init__(channel, exchange, *args, **kwargs)

    def maybe_declare(self, entity: Any, retry: bool = False, **retry_policy: Any) -> Any:
        channel = self.channel
        if not entity or entity.is_bound or not entity.name or channel.connection is None:
            return super().maybe_declare(entity, retry, **retry_policy)
        connection = channel.connection.client
        if entity.can_cache_declaration:
            is_declared = hash(entity) in connection.declared_entities
            return False if is_declared else super().maybe_declare(entity, retry, **retry_policy)

        def declare() -> bool:
            entity.declare(channel=self.channel)
            return True

        return connection.ensure(self, declare, **retry_policy)() if retry else declare()
