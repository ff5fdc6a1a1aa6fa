"""Mask the credentials of URLs, and known secrets, also where they were quoted or cut short."""

from __future__ import annotations

import json
import re
from bisect import bisect, insort
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import quote, quote_plus

from taskmq.codec.exact_numbers import ExactNumber
from taskmq.codec.typed_values import DECODERS, TAG, VALUE

from .urls import Span, credential_spans

__all__ = ["MASK", "Secrets", "credentials_in", "leaves"]

NUMBERS = (int, float, ExactNumber)
MASK = "***"
ESCAPES = re.compile(r"""\\+(?!['"\\])|\\*(?=['"])""")
MIN_SECRET_LENGTH = 3
"""Shorter values occur in any text by chance."""
MIN_PART_LENGTH = 12
"""Stores and libraries truncate error messages, so each end of a long secret is masked too."""
MAX_SEARCHES = 100
"""With more secrets, it is faster to look up each position of a text."""


class Secrets:
    """A set of secret texts. It is false if it is empty. ``names`` are the secret parameters
    of URLs."""

    def __init__(self, texts: Iterable[str], names: Container[str] = ()) -> None:
        self._names = names
        self.texts: set[str] = set()
        self.masked: set[str] | None = None
        """If it is a set, each part of a secret that is masked is added to it."""
        self._forms: dict[str, list[str]] = {}
        self._whole, self._starts, self._ends = _Index(), _Index(), _Index()
        self.add(texts)

    def add(self, texts: Iterable[str]) -> None:
        """Other threads may add and mask meanwhile."""
        for text in texts:
            if text in self.texts or text == MASK or len(text.strip("\\")) < MIN_SECRET_LENGTH:
                continue
            for form in set(_forms_of(text)):
                self._forms[form] = parts = ESCAPES.split(form)
                if is_long := len(form) > MIN_PART_LENGTH:
                    self._starts.add(form, form)
                    self._ends.add(form[::-1], form[::-1])
                if len(parts) > 1 or not is_long:
                    self._whole.add(max(parts, key=len), form)
            self.texts.add(text)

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
        is_secret = type(value) in NUMBERS and str(value) in self._forms
        return self._mask_for(str(value)) if is_secret else value

    def mask(self, text: str) -> str:
        """``text`` with `MASK` in place of each secret. All output passes through here."""
        known = list(self._known_spans(text))
        if self.masked is not None:
            self.masked.update(text[start:end] for start, end in known)
        spans = [*credential_spans(text, self._names), *known]
        parts, position = [], 0
        for start, end in sorted(spans):
            if start >= position:
                parts += [text[position:start], MASK]
            position = max(position, end)
        return "".join(parts) + text[position:]

    def mask_edges(self, text: str) -> str:
        """Mask the parts of secrets that are too short for `mask`, at both ends of an excerpt."""
        for size in range(MIN_PART_LENGTH - 1, MIN_SECRET_LENGTH - 1, -1):
            if len(text) >= size and any(each.startswith(text[-size:]) for each in self.texts):
                text = text[:-size] + self._mask_for(text[-size:])
            if len(text) >= size and any(each.endswith(text[:size]) for each in self.texts):
                text = self._mask_for(text[:size]) + text[size:]
        return text

    def repeated(self) -> list[str]:
        """`masked`, and the secrets whose quoted forms are in it."""
        masked = self.masked or set()
        return sorted({*masked, *(x for x in self.texts if not masked.isdisjoint(_forms_of(x)))})

    def _mask_for(self, part: str) -> str:
        if self.masked is not None:
            self.masked.add(part)
        return MASK

    def _known_spans(self, text: str) -> Iterator[Span]:
        found = [form for _, forms in self._whole.found_in(text) for form in forms]
        possible = [self._forms[form] for form in sorted(found, key=len, reverse=True)]
        # Compiling is slow, and a sender may hide megabytes, so it is done only for likely matches.
        likely = [parts for parts in possible if all(part in text for part in parts)]
        # Each round of quoting multiplies the backslashes.
        if pattern := "|".join(r"\\*".join(map(re.escape, parts)) for parts in likely):
            yield from (each.span() for each in re.finditer(pattern, text))
        size = len(text)
        yield from _prefixes(self._starts, text)
        yield from ((size - end, size - start) for start, end in _prefixes(self._ends, text[::-1]))


class _Index:
    """Secrets by a short part of each, so that a line is not searched for thousands of them."""

    def __init__(self) -> None:
        self._by_length: dict[int, dict[str, list[str]]] = {}

    def add(self, part: str, secret: str) -> None:
        key = part[:MIN_PART_LENGTH]
        insort(self._by_length.setdefault(len(key), {}).setdefault(key, []), secret)

    def found_in(self, text: str) -> Iterator[tuple[str, list[str]]]:
        """Each part that ``text`` has, with its secrets in sorted order."""
        for length, secrets in self._by_length.copy().items():
            if len(secrets) <= MAX_SEARCHES:
                keys = {key for key in list(secrets) if key in text}
            else:
                windows = (text[at : at + length] for at in range(len(text)))
                keys = {key for key in windows if key in secrets}
            yield from ((key, secrets[key].copy()) for key in keys)


def leaves(value: Any) -> Iterator[str]:
    """The texts and numbers in a JSON value."""
    if isinstance(value, dict) and value.keys() == {TAG, VALUE} and str(value[TAG]) in DECODERS:
        yield from leaves(value[VALUE])
        if value[TAG] in ("$bytes", "$bytearray"):  # a task gets the bytes, not their base64
            with suppress(TypeError, ValueError):
                yield DECODERS[value[TAG]](value[VALUE]).decode(errors="backslashreplace")
    elif isinstance(value, (dict, list, tuple)):
        for item in value.values() if isinstance(value, dict) else value:
            yield from leaves(item)
    elif type(value) in (str, *NUMBERS):
        yield str(value)


def credentials_in(value: Any, names: Container[str]) -> Iterator[str]:
    """The credentials of the URLs in a JSON value."""
    for text in leaves(value):
        yield from (text[start:end] for start, end in credential_spans(text, names))


def _forms_of(text: str) -> tuple[str, ...]:
    """How a text appears in reprs, in JSON and in URLs."""
    data = text.encode(errors="backslashreplace")
    quoted = (repr(text), repr(data)[1:], json.dumps(text))
    return text, *(each[1:-1] for each in quoted), quote(data), quote(data, ""), quote_plus(data)


def _prefixes(index: _Index, text: str) -> Iterator[Span]:
    """Where ``text`` repeats the start of a long secret."""
    for key, secrets in index.found_in(text):
        start, longest = text.find(key), max(map(len, secrets), default=0)
        while secrets and start >= 0:
            found = text[start : start + longest]
            at = bisect(secrets, found)  # the best match is a neighbor
            end = start + max(_shared(found, each) for each in secrets[max(0, at - 1) : at + 1])
            yield start, end
            start = text.find(key, end)


def _shared(one: str, other: str) -> int:
    """The length of the common start."""
    size = min(len(one), len(other))
    return next((n for n in range(size) if one[n] != other[n]), size)
