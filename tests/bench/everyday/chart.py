"""Draw the speed ratios of a run. Needs matplotlib."""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.bench.report import COLORS, PEERS

SETUPS = {"redis": "Redis", "rabbitmq": "RabbitMQ", "otel": "OpenTelemetry"}
"""The setups that are drawn, with their labels."""


def draw(speeds: Mapping[tuple[str, str], Sequence[float]], file: Path) -> None:
    """One bar for each setup and figure: the median of its rounds' ratios, and their range."""
    from matplotlib.figure import Figure

    rows = {f"{SETUPS[key[0]]}: {key[1]}": speeds[key] for key in speeds if key[0] in SETUPS}
    figure = Figure(figsize=(7, 0.9 + 0.28 * len(rows)), layout="constrained")
    axes = figure.subplots()
    for label, ratios in rows.items():
        median = statistics.median(ratios)
        spread = [[median - min(ratios)], [max(ratios) - median]]
        color = COLORS["native"] if median >= 1 else PEERS
        axes.barh(label, median, xerr=spread, color=color, ecolor="#555555", height=0.7)
        axes.text(max(*ratios, 1) + 0.08, label, f"{median:.2g}", va="center", fontsize=9)
    axes.axvline(1, color="black", linewidth=0.8)
    axes.invert_yaxis()
    axes.set_xlabel("speed as a multiple of Celery's: median and range")
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(file, dpi=110)
