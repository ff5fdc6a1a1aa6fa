"""Turn the periods of the stored history into the SVG geometry of stacked bars."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import asdict

from taskmq.admin.history.report import Point

from .charts import HEIGHT, WIDTH, round_up

__all__ = ["BarChart", "bar_chart_of"]

MIN_HEIGHT = 1.5
"""One failure among thousands must still show."""
TIME_UNITS = (3600, 60, 1, 0.001)


@dataclass(frozen=True)
class BarChart:
    """``paths`` has the SVG path data of each layer. ``columns`` are the x, start and values of
    each period that has any, and ``width`` is that of a column."""

    paths: list[str]
    columns: list[tuple[float, int, list[float]]]
    width: float
    top: float

    @property
    def is_empty(self) -> bool:
        return not self.columns


def bar_chart_of(series: Sequence[Point], fields: Sequence[str], is_time: bool) -> BarChart:
    """One layer for each field, from the bottom up."""
    width, columns = WIDTH / max(len(series), 1), []
    for number, point in enumerate(series):
        named = asdict(point)
        if any(values := [named[field] or 0 for field in fields]):
            columns.append((round(number * width, 2), point.at, values))
    highest = max((sum(values) for _, _, values in columns), default=0)
    unit = next((each for each in TIME_UNITS if highest >= each), TIME_UNITS[-1]) if is_time else 1
    top = round_up(highest / unit) * unit
    paths, gap = [""] * len(fields), width * 0.2 if width > 4 else 0
    for x, _, values in columns:
        bottom = float(HEIGHT)
        for layer, value in enumerate(values):
            height = max(HEIGHT * value / top, MIN_HEIGHT) if value else 0
            if height:
                side = width - gap
                paths[layer] += (
                    f"M{x + gap / 2:.2f} {bottom:.1f}v-{height:.1f}h{side:.2f}V{bottom:.1f}z"
                )
            bottom -= height
    return BarChart(paths, columns, round(width, 2), top)
