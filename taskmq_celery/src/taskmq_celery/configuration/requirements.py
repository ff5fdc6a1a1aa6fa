"""Find the installed packages whose requirements would make an installer put Celery back."""

from __future__ import annotations

import re
from collections.abc import Iterator
from importlib import metadata

from packaging.requirements import InvalidRequirement, Requirement

__all__ = ["unmet_requirements"]

NAMES_CELERY = re.compile(r"celery(?![\w.-])", re.IGNORECASE)


def unmet_requirements() -> list[tuple[str, str]]:
    """Each package, or extra of one, whose requirement on ``celery`` is unmet, with its text."""
    try:
        installed = metadata.version("celery")
    except metadata.PackageNotFoundError:
        installed = None
    found = {each for package in metadata.distributions() for each in _unmet(package, installed)}
    return sorted(found)


def _unmet(package: metadata.Distribution, installed: str | None) -> Iterator[tuple[str, str]]:
    for text in filter(NAMES_CELERY.match, package.requires or ()):
        try:
            wanted = Requirement(text)
        except InvalidRequirement:  # installers refuse such a package
            continue
        if installed and wanted.specifier.contains(installed, prereleases=True):
            continue
        for extra in ("", *(package.metadata.get_all("Provides-Extra") or ())):
            if wanted.marker is None or wanted.marker.evaluate({"extra": extra}):
                name = f"{package.name}[{extra}]" if extra else package.name
                yield name, f"celery{wanted.specifier}"
                break
