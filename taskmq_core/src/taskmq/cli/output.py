"""Print aligned text and tables, with colour only on a terminal."""

from __future__ import annotations

import datetime
import os
import sys
from collections.abc import Mapping, Sequence
from typing import IO, Any

import msgspec

from taskmq.base.text import CONTROL, printable, printable_line
from taskmq.base.units import zone_of

__all__ = ["Printer", "wants_color"]

CODES = {"bold": "1", "dim": "2", "red": "31", "green": "32", "yellow": "33"}
STYLE = f"\ue000{os.urandom(4).hex()}"
"""Stands for the start of our own escape sequences until a line is written. Job text cannot
guess it, so every real control character in a line can be escaped."""


def wants_color(stream: IO[str], environ: Mapping[str, str] = os.environ) -> bool:
    """Whether to colour: on a terminal, unless NO_COLOR is set (https://no-color.org)."""
    return stream.isatty() and not environ.get("NO_COLOR") and environ.get("TERM") != "dumb"


class Printer:
    """Writes to one stream. Without colour, `style` changes nothing."""

    def __init__(
        self, stream: IO[str] | None = None, *, timezone: str = "UTC", color: bool | None = None
    ) -> None:
        self.stream = stream or sys.stdout
        self._color = wants_color(self.stream) if color is None else color
        self._zone = zone_of(timezone)

    def line(self, text: str = "") -> None:
        """Write a line. Control characters in it are shown as escapes."""
        self.stream.write(printable(text.rstrip()).replace(STYLE, "\x1b[") + "\n")

    def write(self, text: str) -> None:
        self.stream.write(text)

    def flush(self) -> None:
        self.stream.flush()

    def json(self, value: Any) -> None:
        """One JSON document, indented."""
        data = msgspec.json.format(msgspec.json.encode(value, enc_hook=repr), indent=2)
        self.line(CONTROL.sub(lambda match: f"\\u{ord(match[0]):04x}", data.decode()))

    def style(self, name: str, text: str) -> str:
        """``text`` in a colour, for `line`."""
        return f"{STYLE}{CODES[name]}m{text}{STYLE}0m" if self._color and text else text

    def heading(self, text: str) -> None:
        self.line(self.style("bold", text))

    def table(self, headers: Sequence[str], rows: Sequence[Sequence[object]]) -> None:
        """Print aligned columns; numbers are right-aligned. Only the last column may be styled."""
        if not rows:
            self.line("  none")
            return
        texts = [[printable_line(str(value)) for value in row] for row in rows]
        widths = [max(map(len, column)) for column in zip(headers, *texts, strict=True)]
        right = [all(isinstance(row[i], int) for row in rows) for i in range(len(headers))]
        for number, row in enumerate([list(headers), *texts]):
            cells = [
                text.rjust(width) if at_right else text.ljust(width)
                for text, width, at_right in zip(row, widths, right, strict=True)
            ]
            text = "  ".join(cells).rstrip()
            self.line("  " + (self.style("dim", text) if number == 0 else text))

    def facts(self, facts: Mapping[str, object]) -> None:
        """Print one name and value per line, omitting empty values."""
        shown = {name: value for name, value in facts.items() if value not in (None, "")}
        width = max(map(len, shown), default=0)
        for name, value in shown.items():
            self.line(f"  {self.style('dim', name.ljust(width))}  {printable_line(str(value))}")

    def instant(self, at: float) -> str:
        """Epoch seconds in the app's time zone."""
        try:
            moment = datetime.datetime.fromtimestamp(at, self._zone)
        except (OverflowError, OSError, ValueError):  # outside the range of datetime
            return f"{at:g} s after 1970"
        return moment.strftime("%Y-%m-%d %H:%M:%S %Z")
