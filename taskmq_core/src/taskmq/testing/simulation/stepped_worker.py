"""The real worker, one round at a time, without a thread of its own."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from taskmq.app import App
from taskmq.pools import Pool, Setting
from taskmq.records import WorkerRecord
from taskmq.testing.crash import WorkerCrashed
from taskmq.transport import Listener
from taskmq.worker.inbox import Inbox
from taskmq.worker.session import Session
from taskmq.worker.timing import Timing

from .pools import SlotPool
from .wrappers import WorkerView

__all__ = ["MakePool", "SteppedWorker"]

MakePool = Callable[[str, int, Setting], Pool]


class SteppedWorker:
    """A `taskmq.Worker` without its threads and waits.

    `run_periodic` does the periodic work (lease renewal, revocation checks, heartbeats), and
    `step` runs one round of the loop. After a crash, neither is called again.
    """

    def __init__(
        self,
        app: App,
        name: str,
        queues: Sequence[str],
        timing: Timing,
        view: WorkerView,
        make_pool: MakePool,
    ) -> None:
        self.name = name
        self.queues = queues
        self.has_crashed = False
        """Whether it has crashed. Its code further up the stack must then stop immediately."""
        self.busy = False
        """Whether it is in the middle of a step, running a task."""
        self._view = view
        self._watchdog_ran = False
        self._app = app
        self._timing = timing
        self._make_pool = make_pool
        self._inbox = Inbox()
        self._listener: Listener | None = None
        self._session: Session

    def start(self, *, listen: bool) -> None:
        """Start and register the worker, once the app has its tasks. Raises `TransportError`."""
        self._session = Session(
            self._app._runtime,
            self._app.config,
            name=self.name,
            queues=self.queues,
            inbox=self._inbox,
            on_deliveries=None,
            timing=self._timing,
            pools=self._make_pool,
        )
        if listen:
            self._listener = self._view.listen(self.queues)
        self._session.start_pool_and_register()

    @property
    def record(self) -> WorkerRecord:
        """Its entry in the registry."""
        return self._session.heartbeat.record

    @property
    def slots(self) -> SlotPool | None:
        """Its pool, if that is a `SlotPool`."""
        pool = self._session.pool
        return pool if isinstance(pool, SlotPool) else None

    # -- waking up -----------------------------------------------------------------------------

    @property
    def listens(self) -> bool:
        return self._listener is not None

    def is_signalled(self) -> bool:
        """Whether its listener would end a wait."""
        return self._listener is not None and self._listener.wait(0.0)

    def wake(self) -> None:
        """Wake the worker, so it polls the store once it has room. This clears the listener, so
        only later signals count.
        """
        self._inbox.signal_change()
        self._view.sleeps_until = None
        if self._listener is not None:
            self._listener.clear()

    def unpolled_queues(self, now: float) -> list[str]:
        """The queues that the worker has room for but is not polling, because it is asleep beyond
        ``now`` and has not been signalled.
        """
        view, until = self._view, self._view.sleeps_until
        if until is None or until <= now or self._inbox.stop:
            return []
        return [] if not self.listens or self.is_signalled() else view.has_room_for

    # -- working -------------------------------------------------------------------------------

    def step(self) -> bool:
        """Run one round of the loop and its tasks; return whether the worker has exited."""
        self.busy, self._watchdog_ran = True, False
        try:
            finished = self._session.loop.step()
        except WorkerCrashed:
            self.has_crashed = True
            return True
        finally:
            self.busy = False
        if self.has_crashed:
            return True
        if finished:
            self._session.loop.finish()
            self._session.heartbeat.deregister()
        return finished

    def run_periodic(self) -> None:
        """Do the periodic work. `check` runs twice: real workers check more often than they renew,
        and a check skips deliveries that were not held at the previous one.
        """
        self._session.keeper.renew()
        self._session.keeper.check()
        self._session.keeper.check()
        self._session.heartbeat.beat()

    def release_waiting(self) -> None:
        """Act as the watchdog: release the deliveries that wait behind a long task."""
        if self.busy and self.slots is None:
            self._watchdog_ran = True
            self._session.watchdog.release_waiting()

    def find_inconsistency(self) -> str | None:
        """Describe an inconsistency in the worker's counters between two steps, if there is one."""
        session, held = self._session, len(self._view.held)
        kept, counted = len(session.keeper), session.loop.in_pool
        if kept > counted + len(session.fetcher.unsent):
            return f"keeps {kept} leases, with {counted} jobs to run"
        if kept < held:
            return f"keeps {kept} leases, and has {held} jobs"
        in_slots = session.pool.unstarted() + (self.slots.busy if self.slots else 0)
        if not self._watchdog_ran and counted != in_slots + len(self._inbox):
            return f"counts {counted} jobs, and there are {in_slots}"
        return None

    def stop(self) -> None:
        """Request a graceful shutdown, which takes further steps."""
        self._inbox.stop = True

    def discard(self) -> None:
        """Mark the worker as dead and close it, without calling the store."""
        self.has_crashed = True
        self.close()

    def close(self) -> None:
        """Release its pool and listener."""
        if self.slots is not None:
            self.slots.discard()
        if self._listener is not None:
            self._listener.close()
            self._listener = None
