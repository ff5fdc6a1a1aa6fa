"""A handler's subscription: its checked settings, and the envelopes of its entries."""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from taskmq.base.introspection.annotations import Unresolved, hints_of
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.jobs.envelope import VERSION, Envelope
from taskmq.jobs.limits import render
from taskmq.tasks.task import FunctionTask

from .decoding import Handler
from .server import StreamServer

__all__ = ["Subscription", "check_options", "payload_type", "start_id"]

POSITIONS = {"earliest": "0-0", "latest": "$"}
NEEDS_A_JOB = (
    "compression",
    "concurrency_key",
    "concurrency_limit",
    "fair_key",
    "rate_key",
    "store_result",
    "result_ttl",
    "router",
    "codec",
    "serializer",
)
"""Task options that act on a job in the store. An entry is not stored there before it runs."""


@dataclass(frozen=True, eq=False)
class Subscription:
    """One handler, reading one stream as a member of one consumer group."""

    handler: Handler
    stream: str
    group: str
    start: str
    """The id after which a new group starts, or ``$``."""
    owned: bool
    server: Callable[[], StreamServer]

    def pattern(self, config: Config) -> Envelope:
        """The envelope fields that all entries share."""
        policy = self.handler.policy
        return Envelope(
            v=VERSION,
            id="",
            task=self.handler.name,
            queue=policy.queue or config.default_queue,
            priority=policy.priority,
            timeout=policy.timeout or config.task_timeout,
            hard_timeout=policy.hard_timeout or config.task_hard_timeout,
            ack=policy.ack,
            max_deliveries=policy.max_deliveries,
            store_result=False,
            result_ttl=config.result_ttl,
            dedup_ttl=policy.dedup_ttl or config.dedup_ttl,
        )

    def check_queue(self, config: Config) -> None:
        """Raise `ConfigError` if the handler's queue has a limit that entries would bypass."""
        queue = self.pattern(config).queue
        declared = config.queues.get(queue)
        if declared and declared.rate_limit is not None and declared.rate_scope == "fleet":
            raise ConfigError(
                f"handler {self.handler.name!r}: the fleet-wide rate_limit of queue {queue!r} "
                "cannot hold back stream entries; use another queue, or rate_scope='worker'"
            )

    def dedup_key(self, template: str, stored: dict[str, Any]) -> str:
        """The key of one entry. Raises whatever the decoder raises, and `ConfigError`."""
        bound = self.handler._taskmq_spec.call_signature.bind(self.handler.decode(stored))
        bound.apply_defaults()
        return render(f"{self.handler.name}: dedup", template, bound.arguments, is_merging=True)


def start_id(start: object) -> str:
    """The id that ``XGROUP CREATE`` takes. Raises `ConfigError`."""
    if isinstance(start, str):
        if start in POSITIONS:
            return POSITIONS[start]
        if re.fullmatch(r"\$|[0-9]{1,19}(-[0-9]{1,19})?", start):
            return start
    raise ConfigError(
        f"start must be 'earliest', 'latest' or an entry id such as '1700000000000-0', "
        f"got {start!r}"
    )


def check_options(stream: str, options: Mapping[str, Any]) -> None:
    """Raise `ConfigError` for a task option that cannot apply to an entry."""
    advice = "submit a task with this option from the handler"
    for name in NEEDS_A_JOB:
        if options.get(name):
            raise ConfigError(f"stream {stream!r}: a handler cannot have {name}=; {advice}")
    if options.get("rate_limit") and options.get("rate_scope") != "worker":
        raise ConfigError(
            f"stream {stream!r}: a handler cannot have a fleet-wide rate_limit; add "
            f"rate_scope='worker', or {advice}"
        )


def payload_type(task: FunctionTask[..., Any]) -> Any:
    """The annotation of a handler's first parameter. Raises `ConfigError`."""
    parameters = list(task._taskmq_spec.call_signature.parameters.values())
    if not parameters or parameters[0].kind > inspect.Parameter.VAR_POSITIONAL:
        raise ConfigError(f"handler {task.name!r} needs a positional parameter for the payload")
    name = parameters[0].name
    hint = hints_of(task.__wrapped__).get(name, Any)
    if isinstance(hint, Unresolved):
        raise ConfigError(
            f"handler {task.name!r}: the annotation of {name!r} cannot be resolved "
            f"({hint.reason}); define or import the type at module level, above the handler, or "
            "pass decoder="
        )
    return hint
