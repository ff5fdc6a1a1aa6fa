"""Read environment variables as deployment tools write them."""

from __future__ import annotations

from collections.abc import Mapping

__all__ = ["variable_value"]


def variable_value(environ: Mapping[str, str], name: str) -> str | None:
    """The value without surrounding spaces and quotes, which Docker's ``--env-file`` keeps.
    ``None`` if it is unset or empty."""
    text = environ.get(name, "").strip()
    if len(text) > 1 and text[0] == text[-1] and text[0] in "'\"":
        text = text[1:-1].strip()
    return text or None
