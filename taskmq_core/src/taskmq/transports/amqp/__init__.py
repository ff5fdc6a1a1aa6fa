"""The AMQP transport: a kombu broker such as RabbitMQ delivers jobs, and a state store keeps them.

Read `delivery` first (one exchange), then `publisher` and `consumer` (the two sides of the broker),
`topology` (the broker's exchanges and queues) and `notice` (the message). The user documentation is
``docs/reference/amqp.md``.
"""

from __future__ import annotations

from taskmq.base.clock import Clock
from taskmq.errors import ConfigError
from taskmq.plugins import open_transport
from taskmq.transport import Transport

from .options import parse

__all__ = ["from_url"]


def from_url(url: str, *, clock: Clock) -> Transport:
    """The transport of a broker and a state store. docs/reference/amqp.md has the options.

    Opens the state store, and connects to the broker on first use. Raises `ConfigError`
    and what the state store raises.

    >>> from_url("amqp://guest:guest@localhost/?state=sqlite:///jobs.db", clock=SystemClock())
    """
    options = parse(url)
    try:
        from .transport import AmqpTransport
    except ImportError as error:
        scheme = url.partition("://")[0]
        raise ConfigError(
            f"{scheme}:// needs kombu, which cannot be imported ({error}): pip install kombu"
        ) from error
    state = open_transport(options.state, clock=clock)
    try:
        return AmqpTransport(options, state, clock)
    except BaseException:
        state.close()
        raise
