"""Move a converted project's wheel paths and git revisions from an earlier release to this one."""

from __future__ import annotations

import re

from taskmq_migrate.dependencies import names_shim

from .source import WHEEL, GitSource, Source

__all__ = ["upgraded"]

WHEEL_NAME = re.compile(r"\bcelery-(?P<version>5\.6\.3\+taskmq[.\d]*)-py3-none-any\.whl")


def upgraded(text: str, source: Source | None) -> str:
    """The text with this release's wheel, and with the revision of ``source`` for its URL."""
    text = WHEEL_NAME.sub(lambda found: found[0] if names_shim(found["version"]) else WHEEL, text)
    if not isinstance(source, GitSource) or not source.revision:
        return text
    url = re.escape(source.url)
    in_requirement = rf"\bcelery(?:\[[^\]\n]*\])?\s*@\s*git\+{url}@"
    in_table = rf"""(?i:\bcelery)\s*=\s*\{{[^}}\n]*\bgit\s*=\s*"{url}"[^}}\n]*\bre[vf]\s*=\s*\""""
    revision = re.compile(rf"({in_requirement}|{in_table})[\w.~/%+-]+")
    return revision.sub(lambda found: found[1] + source.revision, text)
