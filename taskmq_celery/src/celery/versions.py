"""The Celery version that this package is compatible with.

It is the version of the installed ``celery`` distribution, which other packages' requirements were
checked against. It has its own module because reading it is slower than importing `celery`.
"""

from __future__ import annotations

from typing import NamedTuple

from taskmq.base.celery.releases import reported_version

__all__ = ("VERSION", "VERSION_BANNER", "__version__", "version_info", "version_info_t")

SERIES = "taskmq"


class version_info_t(NamedTuple):  # noqa: N801  # Celery's name
    """The parts of a version of Celery."""

    major: int
    minor: int
    micro: int
    releaselevel: str
    serial: str


def _parts(text: str) -> version_info_t:
    release, _, local = text.partition("+")
    major, minor, micro = (int(part) for part in release.split(".")[:3])
    return version_info_t(major, minor, micro, f"+{local}" if local else "", "")


__version__ = reported_version()
VERSION = version_info = _parts(__version__)
VERSION_BANNER = f"{__version__} ({SERIES})"
