"""Whether a worker still takes tasks, for its probes and its ping."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery._bridge.control.health import STARTING, STUCK_AFTER, Health

from .eventloop import PATIENCE, TICK, EventLoop

if TYPE_CHECKING:
    from taskmq_celery.wire.broker.consumer import QueueConsumer

__all__ = ("health_of", "stall_of")

# The consumer's attributes may be missing, because it may be of a user's class.


def health_of(controller: Any, stuck_after: float) -> Health:
    """The answer to a probe."""
    if controller.hub is not None and controller.hub.waiting_calls:
        stuck_after += PATIENCE + 2 * TICK  # the engine's loop may be waiting for its turn there
    health: Health = controller.inspection.health(stuck_after) if controller.runs else STARTING
    queues = _queue_consumer(controller)
    if health.live and queues is not None and (stuck := queues.stuck(stuck_after)):
        return Health(live=False, ready=False, status=f"stuck: {stuck}")
    is_receiving = getattr(controller.consumer, "_is_receiving", None)
    if health.ready and is_receiving is not None and not is_receiving():
        return Health(live=True, ready=False, status="not connected to the broker")
    return health


def stall_of(controller: Any) -> str:
    """Why the worker must not answer a ping; empty if it may."""
    if controller is None:  # a consumer that a program has made by itself
        return ""
    after = getattr(controller.consumer, "_stuck_after", None) or STUCK_AFTER
    if isinstance(hub := controller.hub, EventLoop) and hub.blocked_for() > after:
        return f"a callback has blocked the event loop for {hub.blocked_for():.0f} s"
    queues = _queue_consumer(controller)
    if queues is not None and (stall := queues.stall_detector.confirmed_stall(after)):
        return stall
    return str(controller.inspection.stall(after)) if controller.runs else ""


def _queue_consumer(controller: Any) -> QueueConsumer | None:
    return getattr(controller.consumer, "_queue_consumer", None)
