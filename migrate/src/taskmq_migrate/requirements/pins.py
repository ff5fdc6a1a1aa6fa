"""The versions that taskmq's ``celery`` package requires, and whether a pin conflicts with them."""

from __future__ import annotations

import re
from collections.abc import Iterator

from packaging.specifiers import InvalidSpecifier, SpecifierSet
from packaging.version import InvalidVersion, Version

__all__ = ["EXTENSIONS", "EXTRAS", "NEW_KOMBU", "REDIS_FOR_NEW_KOMBU", "REQUIRED", "conflicts"]

REQUIRED = {
    "amqp": ">=5.1.1",
    "billiard": ">=4.2",
    "click": ">=8.1.2,<9",
    "click-didyoumean": ">=0.3",
    "click-plugins": ">=1.1.1",
    "click-repl": ">=0.2",
    "kombu": ">=5.3.4",
    "msgspec": ">=0.19",
    "packaging": ">=20",
    "python-dateutil": ">=2.8.2",
    "vine": ">=5.1,<6",
}
EXTRAS = {
    "auth": {"cryptography": ">=44"},
    "django": {"django": ">=3.2"},
    "dynamodb": {"boto3": ">=1.26.143"},
    "elasticsearch": {"elasticsearch": ">=8"},
    "gevent": {"gevent": ">=24.2"},
    "postgres": {"psycopg": ">=3.3"},
    "pydantic": {"pydantic": ">=2.8"},
    "pymemcache": {"pymemcache": ">=4"},
    "pytest": {"pytest-celery": ">=1.2"},
    "redis": {"redis": ">=4.5.2,!=4.5.5,<9"},
    "s3": {"boto3": ">=1.26.143"},
    "sqs": {"boto3": ">=1.26.143", "urllib3": ">=1.26.16"},
    "tblib": {"tblib": ">=1.7"},
    "web": {"jinja2": ">=3.1", "starlette": ">=0.40", "uvicorn": ">=0.30"},
    "zstd": {"zstandard": ">=0.22"},
}
"""The packages of extras that applications commonly pin themselves."""
EXTENSIONS = {"flower": ">=1", "django-celery-results": ">=2"}
"""Older releases of these packages require Celery 4 or earlier."""
NEW_KOMBU, REDIS_FOR_NEW_KOMBU = "5.7", ">=6.1"
"""kombu checks this when it connects. Installers know of it only through kombu's redis extra."""
CLAUSE = re.compile(r"(\^|~=|~|===?|=|[<>!]=|<|>)?\s*(\d[\w.*+!-]*)")


def conflicts(pin: str, required: str) -> bool:
    """Whether no version satisfies both. ``pin`` is in PEP 440 or Poetry syntax."""
    try:
        return not any(_overlap(_specifiers(each), required) for each in re.split(r"\|+", pin))
    except (InvalidSpecifier, InvalidVersion):
        return False  # The installer reports a malformed pin.


def _specifiers(pin: str) -> SpecifierSet:
    clauses = []
    for operator, version in CLAUSE.findall(pin):
        if operator in ("^", "~"):
            release = Version(version).release
            first_nonzero = next((n for n, part in enumerate(release) if part), len(release) - 1)
            kept = release[: first_nonzero + 1 if operator == "^" else 2]
            clauses += [f">={version}", f"=={'.'.join(map(str, kept))}.*"]
        else:
            clauses.append(f"{'==' if operator in ('', '=') else operator}{version}")
    return SpecifierSet(",".join(clauses))


def _overlap(pin: SpecifierSet, required: str) -> bool:
    both = pin & required
    return any(both.contains(each, prereleases=True) for each in _boundaries(both))


def _boundaries(specifiers: SpecifierSet) -> Iterator[str]:
    """Each bound and the release after it: a range that is not empty contains one of them."""
    for each in specifiers:
        version = Version(each.version.removesuffix(".*"))
        yield str(version)
        yield f"{version.major}.{version.minor}.{version.micro + 1}"
        yield f"{version.major}.{version.minor + 1}"
