"""Find the apps that the ``celery`` and ``taskmq`` commands in a text name."""

from __future__ import annotations

import re

__all__ = ["apps_in_commands"]

COMMENT = re.compile(r"(?m)^[ \t]*#.*")
SAME_COMMAND = r"(?:[^\n#;&|]|(?<=[\\,])\r?\n|\n(?=[ \t]*(?:-|args:)))"
"""One character of a command, which may continue after a backslash or as a list of words."""
APP_OPTION = re.compile(
    rf"""(?<![\w.-])(?:celery|taskmq)(?=[\s"',]){SAME_COMMAND}{{0,400}}?"""
    r"""(?<![\w-])(?:-A|--app)[\s="',\\]+(?:-\s+["']?)?([A-Za-z_][\w.:]*)(?![\w/${])"""
)
APP_VARIABLE = re.compile(r"""\bCELERY_APP["']?[ \t]*[=:][ \t]*["']?([A-Za-z_][\w.:]*)""")


def apps_in_commands(text: str) -> tuple[str, ...]:
    """The values of ``-A``, ``--app`` and ``CELERY_APP``, without those in comment lines."""
    if "-A" not in text and "--app" not in text and "CELERY_APP" not in text:
        return ()
    text = COMMENT.sub("", text)
    return tuple(sorted({*APP_OPTION.findall(text), *APP_VARIABLE.findall(text)}))
