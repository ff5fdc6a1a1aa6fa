"""Build and parse payload names: ``<job id>.<kind>.<digest>[.<workflow>]``.

The job and workflow ids tell a sweep who may still need the payload. The digest ties a name to its
content, so a payload is never overwritten with different bytes.
"""

from __future__ import annotations

import re
from enum import Enum
from urllib.parse import quote, unquote

from taskmq.errors import EncodeError

__all__ = [
    "DEBOUNCED",
    "Kind",
    "is_name",
    "job_of",
    "kind_of",
    "name_of",
    "shard_of",
    "workflow_of",
]

MAX_ID_LENGTH = 100
ID = rf"[A-Za-z0-9_%~-]{{1,{MAX_ID_LENGTH}}}"
NAME = re.compile(rf"{ID}\.[ar]\.[0-9a-f]{{32}}(\.{ID})?")
DEBOUNCED = "debounced"
"""In place of the workflow: these arguments may belong to a job with another id."""


class Kind(Enum):
    ARGUMENTS = "a"
    RESULT = "r"


def name_of(job_id: str, kind: Kind, digest: str, workflow: str | None = None) -> str:
    """Build a payload's name. Raises `EncodeError` if the id cannot be part of a file name."""
    name = f"{_escaped(job_id)}.{kind.value}.{digest[:32]}"
    if workflow is not None:
        name += f".{_escaped(workflow)}"
    if not is_name(name):
        raise EncodeError(
            f"job id {job_id!r} or its workflow id is too long for a payload store "
            f"({MAX_ID_LENGTH} characters)"
        )
    return name


def is_name(name: str) -> bool:
    """Whether this is a valid payload name. No other file is read, written or deleted."""
    return NAME.fullmatch(name) is not None


def job_of(name: str) -> str:
    """The id of the job that a payload belongs to."""
    return unquote(name.partition(".")[0])


def kind_of(name: str) -> Kind:
    return Kind(name.split(".")[1])


def workflow_of(name: str) -> str | None:
    """The id of the workflow of that job."""
    parts = name.split(".")
    return unquote(parts[3]) if len(parts) > 3 else None


def shard_of(name: str) -> str:
    """The payload's subdirectory, one of 256."""
    return name.split(".")[2][:2]


def _escaped(id: str) -> str:
    return quote(id, safe="").replace(".", "%2E")
