"""Accept a password that is not percent-encoded, as the engine's URLs do.

urllib takes its first part for a port, and quotes that in its error.
"""

from __future__ import annotations

import re
from typing import Any

__all__ = ("with_escaped_passwords",)

BREAKS_PARSING = re.compile(r"://[^:/]*:(?!\d+[/?])[^@]*[/?#\[\]][^@]*@")
OWN_SYNTAX = ("azure",)
"""kombu splits these URLs itself, and does not decode them."""


def with_escaped_passwords(urls: Any) -> Any:
    """A setting with one URL or several. Those that urllib can parse stay as they are."""
    if type(urls) in (list, tuple):
        escaped = type(urls)(map(with_escaped_passwords, urls))
        return urls if escaped == urls else escaped
    if not isinstance(urls, str) or "@" not in urls or urls.startswith(OWN_SYNTAX):
        return urls
    return ";".join(map(_escaped, re.split(r";(?=[\w+]+://)", urls)))


def _escaped(url: str) -> str:
    if not BREAKS_PARSING.search(url):
        return url
    from taskmq.base.urls import with_escaped_password  # it loads the engine

    return with_escaped_password(url)
