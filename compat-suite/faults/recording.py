"""Real Celery's observations, kept in a file so that the shim can be checked alone."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from .observations import Counts

RECORDING = Path(__file__).parent / "celery.json"


def load(path: Path = RECORDING) -> dict[str, Counts]:
    cells: dict[str, Counts] = json.loads(path.read_text())
    return cells


def save(cells: Mapping[str, Counts], path: Path = RECORDING) -> None:
    """One line for each cell."""
    lines = (f' "{cell}": {json.dumps(cells[cell], sort_keys=True)}' for cell in sorted(cells))
    path.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def worst(first: Counts, second: Counts) -> Counts:
    return {name: max(first.get(name, 0), second.get(name, 0)) for name in first | second}
