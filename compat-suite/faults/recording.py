"""The recorded counts of real Celery and of the shim, which each run is compared with."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from .observations import Counts

CELERY = Path(__file__).parent / "celery.json"
SHIM = CELERY.with_name("shim.json")

Cells = Mapping[str, Counts]


def load(path: Path) -> dict[str, Counts]:
    cells: dict[str, Counts] = json.loads(path.read_text())
    return cells


def save(cells: Cells, path: Path) -> None:
    """One line for each cell."""
    lines = (f' "{cell}": {json.dumps(cells[cell], sort_keys=True)}' for cell in sorted(cells))
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def worst(first: Counts, second: Counts) -> Counts:
    return {name: max(first.get(name, 0), second.get(name, 0)) for name in first | second}


def update(path: Path, observed: Cells, mode: str) -> None:
    """Record cells. ``mode`` is ``replace``, or ``worst`` to keep the higher counts."""
    cells = load(path)
    for cell, counts in observed.items():
        cells[cell] = worst(cells.get(cell, {}), counts) if mode == "worst" else counts
    save(cells, path)
