"""Task declarations: what a store needs to build a task's jobs itself, for submits from SQL."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from .limits import Capacity, Limit

__all__ = ["Argument", "Declaration", "QueueRules"]


class Argument(msgspec.Struct, frozen=True, omit_defaults=True):
    """A field of a key's template. ``path`` has the items of ``{row[customer][id]}``."""

    name: str
    path: tuple[str, ...] = ()
    position: int | None = None
    default: str | None = None
    is_uuid: bool = False


class QueueRules(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings of a queue that producers apply."""

    limits: tuple[Limit, ...] = ()
    capacity: Capacity | None = None
    fair_weights: Mapping[str, float] = {}


class Declaration(msgspec.Struct, frozen=True, omit_defaults=True):
    """One task, as a worker's app declares it. This is a stored format."""

    refusal: str | None = None
    """Why only Python can submit the task."""
    fields: Mapping[str, object] = {}
    """Those of an envelope that was submitted at time 0, with templates in place of its keys. It
    has no ``queue`` if the caller must name one."""
    templates: Mapping[str, list[str | Argument]] = {}
    unique_prefix: str = ""
    """Precedes a unique key in its stored name."""
    queues: Mapping[str, QueueRules] = {}
    hashes_keys: bool = False
    max_bytes: int = 0
    id_format: str = "ulid"
