"""``celery amqp``: send AMQP commands to the broker interactively, through kombu."""

from __future__ import annotations

import pprint
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import click

from celery.bin.base import CLIContext, handle_preload_options
from celery.bin.types import JSON_OBJECT
from celery.exceptions import CeleryCommandException
from celery.platforms import EX_UNAVAILABLE

__all__ = ("amqp",)


class AMQPContext:
    """``ctx.obj`` of the commands here: the connection, and a channel on it."""

    def __init__(self, cli_context: CLIContext) -> None:
        self.cli_context = cli_context
        self.connection = cli_context.app.connection_for_write()
        self._channel: Any = None

    @property
    def app(self) -> Any:
        return self.cli_context.app

    @property
    def channel(self) -> Any:
        """The channel, which connects on first use."""
        if self._channel is None:
            self.cli_context.echo(f"-> connecting to {self.connection.as_uri()}.")
            self._channel = self.connection.channel()
            self.cli_context.echo("-> connected.")
        return self._channel

    def close(self) -> None:
        self.connection.close()

    @contextmanager
    def running(self, operation: str) -> Iterator[Any]:
        """Yield the channel, and print ``OK`` afterwards. An error becomes one line and exit code
        69."""
        try:
            yield self.channel
        except Exception as error:
            # The broker closes a channel after an error.
            self._channel = None
            reason = " ".join(str(error).split()) or repr(error)
            raise CeleryCommandException(f"{operation}: {reason}", EX_UNAVAILABLE) from error
        self.cli_context.secho(self.cli_context.OK)


@click.group(invoke_without_command=True)
@click.pass_context
@handle_preload_options
def amqp(ctx: click.Context) -> None:
    """Run AMQP commands, interactively if none is given.

    On brokers other than RabbitMQ, kombu emulates the exchanges and queues.
    """
    if not isinstance(ctx.obj, AMQPContext):
        ctx.obj = AMQPContext(ctx.obj)
        ctx.call_on_close(ctx.obj.close)
    if ctx.invoked_subcommand is None:
        ctx.invoke(repl)


def command(name: str) -> Callable[[Callable[..., Any]], click.Command]:
    """Register a subcommand that takes the context as its first argument."""

    def decorate(function: Callable[..., Any]) -> click.Command:
        return amqp.command(name=name)(click.pass_obj(function))

    return decorate


@command("exchange.declare")
@click.argument("exchange")
@click.argument("type")
@click.argument("passive", type=bool, default=False)
@click.argument("durable", type=bool, default=True)
@click.argument("auto_delete", type=bool, default=False)
def exchange_declare(
    amqp_context: AMQPContext,
    exchange: str,
    type: str,
    passive: bool,
    durable: bool,
    auto_delete: bool,
) -> None:
    """Declare an exchange."""
    with amqp_context.running("exchange.declare") as channel:
        channel.exchange_declare(
            exchange=exchange, type=type, passive=passive, durable=durable, auto_delete=auto_delete
        )


@command("exchange.delete")
@click.argument("exchange")
@click.argument("if_unused", type=bool, default=False)
def exchange_delete(amqp_context: AMQPContext, exchange: str, if_unused: bool) -> None:
    """Delete an exchange."""
    with amqp_context.running("exchange.delete") as channel:
        channel.exchange_delete(exchange=exchange, if_unused=if_unused)


@command("queue.bind")
@click.argument("queue")
@click.argument("exchange")
@click.argument("routing_key")
def queue_bind(amqp_context: AMQPContext, queue: str, exchange: str, routing_key: str) -> None:
    """Bind a queue to an exchange with a routing key."""
    with amqp_context.running("queue.bind") as channel:
        channel.queue_bind(queue=queue, exchange=exchange, routing_key=routing_key)


@command("queue.declare")
@click.argument("queue")
@click.argument("passive", type=bool, default=False)
@click.argument("durable", type=bool, default=True)
@click.argument("auto_delete", type=bool, default=False)
def queue_declare(
    amqp_context: AMQPContext, queue: str, passive: bool, durable: bool, auto_delete: bool
) -> None:
    """Declare a queue, and print its message count."""
    with amqp_context.running("queue.declare") as channel:
        found = channel.queue_declare(
            queue=queue, passive=passive, durable=durable, auto_delete=auto_delete
        )
        amqp_context.cli_context.echo(
            f"queue:{found.queue} messages:{found.message_count} consumers:{found.consumer_count}"
        )


@command("queue.delete")
@click.argument("queue")
@click.argument("if_unused", type=bool, default=False)
@click.argument("if_empty", type=bool, default=False)
def queue_delete(amqp_context: AMQPContext, queue: str, if_unused: bool, if_empty: bool) -> None:
    """Delete a queue and its messages."""
    with amqp_context.running("queue.delete") as channel:
        deleted = channel.queue_delete(queue=queue, if_unused=if_unused, if_empty=if_empty)
        amqp_context.cli_context.echo(f"{deleted or 0} messages deleted.")


@command("queue.purge")
@click.argument("queue")
def queue_purge(amqp_context: AMQPContext, queue: str) -> None:
    """Delete the messages in a queue."""
    with amqp_context.running("queue.purge") as channel:
        deleted = channel.queue_purge(queue=queue)
        amqp_context.cli_context.echo(f"{deleted} messages deleted.")


@command("basic.get")
@click.argument("queue")
@click.argument("no_ack", type=bool, default=False)
def basic_get(amqp_context: AMQPContext, queue: str, no_ack: bool) -> None:
    """Get one message. Acknowledge it with `basic.ack`."""
    with amqp_context.running("basic.get") as channel:
        message = channel.basic_get(queue, no_ack=no_ack)
        if message is None:
            amqp_context.cli_context.echo("No messages in queue. basic.publish something.")
        else:
            amqp_context.cli_context.echo(_format_message(message))


def _format_message(message: Any) -> str:
    fields = {
        "body": message.body,
        "properties": message.properties,
        "delivery_info": message.delivery_info,
        "delivery_tag": message.delivery_tag,
        "headers": getattr(message, "headers", {}),
    }
    return pprint.pformat(fields)


@command("basic.publish")
@click.argument("msg")
@click.argument("exchange")
@click.argument("routing_key")
@click.argument("mandatory", type=bool, default=False)
@click.argument("immediate", type=bool, default=False)
@click.option("--headers", type=JSON_OBJECT, default="{}", help="Headers of the message.")
def basic_publish(
    amqp_context: AMQPContext,
    msg: str,
    exchange: str,
    routing_key: str,
    mandatory: bool,
    immediate: bool,
    headers: dict[str, Any],
) -> None:
    """Publish a text message."""
    with amqp_context.running("basic.publish") as channel:
        message = channel.prepare_message(msg, content_type="text/plain", headers=headers)
        channel.basic_publish(
            message,
            exchange=exchange,
            routing_key=routing_key,
            mandatory=mandatory,
            immediate=immediate,
        )


@command("basic.ack")
@click.argument("delivery_tag")
def basic_ack(amqp_context: AMQPContext, delivery_tag: str) -> None:
    """Acknowledge a message from `basic.get`."""
    tag = int(delivery_tag) if delivery_tag.isdecimal() else delivery_tag
    with amqp_context.running("basic.ack") as channel:
        channel.basic_ack(tag)


@amqp.command(name="repl")
@click.pass_context
def repl(ctx: click.Context) -> None:
    """Start an interactive prompt."""
    from click_repl import repl as take_commands  # slow to import

    take_commands(ctx)
