"""Turn the sampler's points into SVG geometry."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

from .sampler import Point

__all__ = ["HEIGHT", "WIDTH", "Chart", "chart_of", "round_up"]

WIDTH, HEIGHT, BUCKETS = 600, 120, 60
MIN_SPAN = 30.0


@dataclass(frozen=True)
class Chart:
    """``marks`` are the x, instant and value of each bucket; ``top`` is the end of the y axis."""

    line: str
    area: str
    marks: list[tuple[float, float, float]]
    top: float
    span: float
    latest: float | None


def chart_of(points: Sequence[Point], field: str, now: float) -> Chart:
    """The chart of one field, from the first point until ``now``."""
    span = max(MIN_SPAN, now - points[0].at) if points else MIN_SPAN
    buckets: dict[int, list[tuple[float, float]]] = {}
    for point in points:
        if (value := getattr(point, field)) is not None:
            buckets.setdefault(int((now - point.at) / span * BUCKETS), []).append((point.at, value))
    means = [(fmean(at for at, _ in b), fmean(value for _, value in b)) for b in buckets.values()]
    marks = [(round(WIDTH * (1 - (now - at) / span), 1), at, value) for at, value in means]
    top = round_up(max((value for _, value in means), default=0))
    line = " ".join(f"{x},{HEIGHT * (1 - value / top):.1f}" for x, _, value in marks)
    area = f"{marks[0][0]},{HEIGHT} {line} {marks[-1][0]},{HEIGHT}" if marks else ""
    return Chart(line, area, marks, top, span, getattr(points[-1], field) if points else None)


def round_up(value: float) -> float:
    """The end of an axis, whose half is a round number too."""
    if value <= 2:
        return 2.0
    unit = 10.0 ** math.floor(math.log10(value))
    return next(step * unit for step in (1, 2, 3, 4, 6, 8, 10, 20) if step * unit >= value)
