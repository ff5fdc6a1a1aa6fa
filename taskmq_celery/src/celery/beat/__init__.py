"""The periodic task scheduler behind ``celery beat``.

`Service` calls `Scheduler.tick` in a loop, and sleeps for the time that it returns. A scheduler
holds `ScheduleEntry` objects and sends their tasks. Libraries subclass both to store schedules
elsewhere (``celery beat -S …``); the default is `PersistentScheduler`.

The submodules look up the logging functions here on each use, because applications patch them.
"""

from __future__ import annotations

from celery.utils.log import get_logger

logger = get_logger(__name__)
debug, info, warning, error = logger.debug, logger.info, logger.warning, logger.error

# Imported last, because these modules use the names above.
from .embedded import EmbeddedService, _Process, _Threaded  # noqa: E402
from .entries import (  # noqa: E402
    BeatLazyFunc,
    ScheduleEntry,
    SchedulingError,
    _evaluate_entry_args,
    _evaluate_entry_kwargs,
    event_t,
)
from .persistent import PersistentScheduler  # noqa: E402
from .pidbox import BeatPidbox, beat_nodename  # noqa: E402
from .scheduler import DEFAULT_MAX_INTERVAL, Scheduler, reraise  # noqa: E402
from .service import Service  # noqa: E402

__all__ = (
    "BeatPidbox",
    "EmbeddedService",
    "PersistentScheduler",
    "ScheduleEntry",
    "Scheduler",
    "SchedulingError",
    "Service",
)
