"""The bootstep that synchronizes with other workers at startup."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar

from celery import bootsteps
from celery._bridge.supervision import SupervisedThread
from celery.utils.log import get_logger
from celery.worker import state
from taskmq_celery.configuration.broker_urls import carries_control

from .events import Events

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Mingle",)

logger = get_logger(__name__)

REPLY_TIMEOUT = 1.0
"""Seconds to wait for the other workers' replies."""
START_TIMEOUT = 5.0


class Mingle(bootsteps.StartStopStep):
    """Exchanges revoked ids with the other workers once. Disabled by ``--without-mingle``, and on
    brokers without broadcasts.

    No task is taken before that, since only the workers know what Celery's producers have revoked.
    """

    label = "Mingle"
    requires = (Events,)
    compatible_transports: ClassVar[set[str]] = {"amqp", "gcpubsub", "redis"}

    def __init__(self, c: Any, without_mingle: bool = False, **kwargs: Any) -> None:
        super().__init__(c, **kwargs)
        self.enabled = not without_mingle and self.compatible_transport(c.app)

    def compatible_transport(self, app: Celery) -> bool:
        """Whether the broker supports broadcasts between workers."""
        if not carries_control(app.conf.broker_read_url):
            return False
        driver: str = app.connection_for_read().transport.driver_type
        return driver in self.compatible_transports

    def start(self, c: Any) -> None:
        """Exchange the ids in a thread, which a silent broker cannot make the start wait for."""
        thread = SupervisedThread(self._sync_or_log, "celery-mingle", (c,))
        thread.start()
        thread.join(START_TIMEOUT)

    def _sync_or_log(self, c: Any) -> None:
        try:
            self.sync(c)
        except Exception as error:  # any broker error: mingle is optional
            logger.warning("mingle: cannot query the other workers: %s", error)

    def sync(self, c: Any) -> None:
        """Query the other workers and merge their replies."""
        logger.info("mingle: searching for neighbors")
        replies = self.send_hello(c)
        if not replies:
            logger.info("mingle: all alone")
            return
        logger.info("mingle: sync with %s nodes", len(replies))
        for nodename, reply in replies.items():
            if reply:
                self.on_node_reply(c, nodename, reply)
        logger.info("mingle: sync complete")

    def send_hello(self, c: Any) -> dict[str, Any]:
        """Send this worker's revoked ids, and return the others' replies by hostname."""
        with c.connect() as connection:
            inspector = c.app.control.inspect(timeout=REPLY_TIMEOUT, connection=connection)
            replies = inspector.hello(c.hostname, state.revoked._data) or {}
        return {name: reply for name, reply in replies.items() if name != c.hostname}

    def on_node_reply(self, c: Any, nodename: str, reply: dict[str, Any]) -> None:
        """Merge one reply, and log any error."""
        logger.debug("mingle: processing reply from %s", nodename)
        try:
            self.sync_with_node(c, **reply)
        except MemoryError:
            raise
        except Exception as error:
            logger.exception("mingle: sync with %s failed: %r", nodename, error)

    def sync_with_node(self, c: Any, clock: Any = None, revoked: Any = None, **kwargs: Any) -> None:
        """Merge one worker's clock and revoked ids."""
        self.on_clock_event(c, clock)
        self.on_revoked_received(c, revoked)

    def on_clock_event(self, c: Any, clock: Any) -> None:
        """Advance the logical clock past another worker's."""
        if clock:
            c.app.clock.adjust(clock)
        else:
            c.app.clock.forward()

    def on_revoked_received(self, c: Any, revoked: Any) -> None:
        """Merge another worker's revoked ids."""
        if revoked:
            state.merge_revoked(revoked)
