"""Find ``celery`` commands in files that no rule reads, such as ``package.json`` or a README."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

from taskmq_migrate.text.kinds import kind_of
from taskmq_migrate.text.textcoding import searchable

__all__ = ["lines_with_commands"]

MAX_BYTES = 1 << 20
COMMAND = re.compile(
    rb"""(?x)
      \bcelery["', ]+(?:-A|--app|(?:worker|beat|flower)["', ]+-)
    | \bcelery\.__main__
    | "module":\s*"celery"
    """
)
HISTORY = re.compile(r"(?i)(?:^|/)(?:change|history|news|release)|\.(?:log|po|ipynb)$")


def lines_with_commands(root: Path, name: str) -> Iterator[int]:
    """The numbers of the lines that seem to run Celery. Raises `OSError`."""
    path = root / name
    if kind_of(name) is not None or HISTORY.search(name) or path.stat().st_size > MAX_BYTES:
        return
    raw = searchable(path.read_bytes())
    if b"celery" in raw and kind_of(name, raw.partition(b"\n")[0]) is None:
        yield from (n for n, line in enumerate(raw.splitlines(), 1) if COMMAND.search(line))
