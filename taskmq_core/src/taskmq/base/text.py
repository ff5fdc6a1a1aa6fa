"""Format text for people, and make it safe to store or to show in a terminal."""

from __future__ import annotations

import re

__all__ = ["counted", "printable", "printable_line", "shortened", "storable"]

_UNSAFE = "\x00-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069\ud800-\udfff"
"""Control characters other than tab and newline, direction overrides and lone surrogates."""
CONTROL = re.compile(f"[{_UNSAFE}]")
CONTROL_OR_BREAK = re.compile(f"[{_UNSAFE}\t\n\u2028\u2029]")


def storable(text: str, limit: int) -> str:
    """Text that every store accepts: lone surrogates and NUL are escaped, and the middle is cut
    out where it has more than ``limit`` characters."""
    if len(text) > limit:
        text = f"{text[: limit // 2]}\n…\n{text[-limit // 2 :]}"
    return text.encode("utf-8", "backslashreplace").decode().replace("\0", "\\x00")


def printable(text: str) -> str:
    """Text whose control characters are shown as escapes. Tabs and newlines stay."""
    return CONTROL.sub(_escape, text)


def printable_line(text: str) -> str:
    """Like `printable`, on one line."""
    return CONTROL_OR_BREAK.sub(_escape, text)


def shortened(text: str, limit: int) -> str:
    """At most ``limit`` characters. An ellipsis marks a cut."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"


def counted(count: int, noun: str) -> str:
    """``1 job``, ``2,000 jobs``."""
    return f"{count:,} {noun}" + ("" if count == 1 else "s")


def _escape(match: re.Match[str]) -> str:
    return match[0].encode("unicode_escape").decode()
