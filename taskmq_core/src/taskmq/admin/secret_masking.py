"""Mask known secrets in text, also where they were quoted or cut short."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Any

__all__ = ["MASK", "Secrets", "leaves"]

MASK = "***"
ESCAPES = re.compile(r"""\\+(?!['"\\])|\\*(?=['"])""")
MIN_SECRET_LENGTH = 3
"""Shorter values occur in any text by chance."""
MIN_PART_LENGTH = 12
"""Stores and libraries truncate error messages, so each end of a long secret is masked too."""


class Secrets:
    """A set of secret texts. It is false if it is empty."""

    def __init__(self, texts: Iterable[str]) -> None:
        forms = {
            form
            for text in texts
            if text != MASK and len(text.strip("\\")) >= MIN_SECRET_LENGTH
            for form in (text, repr(text)[1:-1], json.dumps(text)[1:-1])
        }
        self._forms = {form: ESCAPES.split(form) for form in sorted(forms, key=len, reverse=True)}
        self._long = [form for form in self._forms if len(form) > MIN_PART_LENGTH]
        self._reversed = [form[::-1] for form in self._long]

    def __bool__(self) -> bool:
        return bool(self._forms)

    def mask_value(self, value: Any) -> Any:
        """A JSON value with `MASK` in place of each secret."""
        if isinstance(value, dict):
            return {self.mask_value(key): self.mask_value(item) for key, item in value.items()}
        if isinstance(value, (list, tuple)):
            return [self.mask_value(item) for item in value]
        if isinstance(value, str):
            return self.mask(value)
        return MASK if type(value) in (int, float) and str(value) in self._forms else value

    def mask(self, text: str) -> str:
        """``text`` with `MASK` in place of each secret."""
        if text == MASK:
            return text
        # Compiling is slow, and a sender may hide megabytes, so it is done only for likely matches.
        likely = [parts for parts in self._forms.values() if all(part in text for part in parts)]
        # Each round of quoting multiplies the backslashes.
        patterns = (r"\\*".join(map(re.escape, parts)) for parts in likely)
        text = _mask_prefixes(re.sub("|".join(patterns) or "(?!)", MASK, text), self._long)
        return _mask_prefixes(text[::-1], self._reversed)[::-1]


def leaves(value: Any) -> Iterator[str]:
    """The texts and numbers in a JSON value."""
    if isinstance(value, (dict, list, tuple)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from leaves(item)
    elif type(value) in (str, int, float):
        yield str(value)


def _mask_prefixes(text: str, secrets: Iterable[str]) -> str:
    parts, position = [], 0
    for start, end in sorted(span for secret in secrets for span in _prefixes(secret, text)):
        if start >= position:
            parts += [text[position:start], MASK]
        position = max(position, end)
    return "".join(parts) + text[position:]


def _prefixes(secret: str, text: str) -> Iterator[tuple[int, int]]:
    """Where ``text`` repeats the start of a long secret."""
    start = text.find(secret[:MIN_PART_LENGTH])
    while start >= 0:
        found = text[start : start + len(secret)]
        differences = (n for n, character in enumerate(found) if character != secret[n])
        end = start + next(differences, len(found))
        yield start, end
        start = text.find(secret[:MIN_PART_LENGTH], end)
