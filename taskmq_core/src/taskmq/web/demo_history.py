"""A made-up day for the history of ``taskmq web --demo``, with an outage of its payment gateway."""

from __future__ import annotations

import math
import random
from typing import NamedTuple

from taskmq.admin.history.figures import ErrorGroup, Figures, Histogram
from taskmq.admin.history.periods import DAY, HOUR, MINUTE
from taskmq.admin.history.writer import HistoryWriter
from taskmq.app import App

from .sampler import MIN_INTERVAL, Point

__all__ = ["sample_points", "write_sample_history"]

SAMPLES = 8
"""Times that are drawn for one task and minute. Each stands for several attempts."""


class _Traffic(NamedTuple):
    task: str
    queue: str
    per_minute: int
    seconds: float
    error: str = ""
    error_share: float = 0.0


PAYMENTS = _Traffic("shop.charge_card", "payments", 900, 0.25, "builtins.TimeoutError", 0.05)
OUTAGE = PAYMENTS._replace(seconds=2.0, error="builtins.ConnectionError", error_share=0.7)
OTHERS = (
    _Traffic("shop.send_receipt", "email", 840, 0.17, "builtins.ValueError", 0.02),
    _Traffic("shop.resize_image", "media", 72, 0.3, "builtins.OSError", 0.02),
    _Traffic("shop.fetch_catalog", "media", 3, 2.0),
    _Traffic("shop.build_index", "media", 3, 1.0),
)


def write_sample_history(app: App) -> None:
    now, writer = app._runtime.clock.now(), HistoryWriter(app.transport)
    end = MINUTE.period(now).start
    for at in range(end - DAY.seconds, end, MINUTE.seconds):
        hours_ago = (end - at) / HOUR.seconds
        load = 0.65 + 0.35 * math.cos(2 * math.pi * hours_ago / 24)
        for traffic in (OUTAGE if 7 < hours_ago < 8.5 else PAYMENTS, *OTHERS):
            writer.add(at, traffic.task, traffic.queue, _minute(traffic, load, at))
        if at % HOUR.seconds == 0:
            writer.flush(now)
    writer.flush(now)


def sample_points(now: float) -> list[Point]:
    """The last 15 minutes of the live charts, in waves like those of the shop's traffic."""
    points = []
    for age in range(15 * MINUTE.seconds, 0, -int(MIN_INTERVAL)):
        load = 1 + 0.25 * math.sin(age / 5) + 0.15 * math.sin(age / 23) + random.uniform(-0.1, 0.1)
        depth = round(max(0.0, 300 * (load - 0.8)))
        points.append(Point(now - age, 30 * load, 36 * random.uniform(0.3, 1.7), depth, depth / 30))
    return points


def _minute(traffic: _Traffic, load: float, at: int) -> Figures:
    attempts = max(1, round(traffic.per_minute * load * random.uniform(0.85, 1.15)))
    failed = round(attempts * traffic.error_share * random.uniform(0.6, 1.4))
    return Figures(
        succeeded=attempts - failed,
        failed=failed,
        run=_histogram(traffic.seconds, attempts),
        wait=_histogram(2 * load, attempts),
        errors={traffic.error: ErrorGroup(failed, at, at)} if failed else {},
    )


def _histogram(typical: float, attempts: int) -> Histogram:
    drawn = [typical * random.lognormvariate(0, 0.3) for _ in range(min(attempts, SAMPLES))]
    histogram, weight = Histogram.of(drawn), attempts // len(drawn)
    histogram.counts = [count * weight for count in histogram.counts]
    histogram.total *= weight
    return histogram
