"""Find out which brokers a repository uses: the URL schemes that its files show."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.parsing.pythonfile import PythonFile

from .settingfacts import named_values

__all__ = ["WITH_STORE", "brokers_in_text", "brokers_of"]

WITH_STORE = "amqp+state"
"""Stands for the scheme of a RabbitMQ URL that names a job store."""
STATE_OPTION = re.compile(r"(?m)^[^#\n]*amqps?://\S*[?&]state=")
SETTINGS = ("broker", "broker_url", "broker_read_url", "broker_write_url")
SCHEME = re.compile(r"([a-z][a-z0-9+]*)://")
VARIABLES = re.compile(r"(?i)(?:^|_)(?:(redis|valkey)|rabbit(?:mq)?|(?:cloud)?amqp)(?:_|$)")
IN_TEXT = re.compile(
    r"""(?im)^[^#\n]*BROKER(?:_URL)?["']?(?:\s*\n\s*value)?[ \t]*[=: ][ \t]*["']?"""
    r"(?:\$\{\w+:?-)?([a-z][a-z0-9+]*)://"
)
EXTRA = re.compile(r"""(?im)^[^#\n]*\bcelery\s*(?:\[|=.*extras\s*=\s*\[)([^\]]*)\]""")


def brokers_of(file: PythonFile) -> Iterator[str]:
    """The schemes in a file's broker settings. A name such as ``REDIS_URL`` counts as one."""
    if "broker" not in file.text.lower():
        return
    if STATE_OPTION.search(file.text):
        yield WITH_STORE
    for _, name, value in named_values(file):
        if name.lower().endswith(SETTINGS):
            texts = list(_texts(file, value, set()))
            schemes = [found[1] for each in texts if (found := SCHEME.match(each))]
            named = [found for each in texts if (found := VARIABLES.search(each))]
            yield from schemes or ["redis" if each[1] else "amqp" for each in named]


def brokers_in_text(text: str) -> frozenset[str]:
    """The schemes that an env file, a compose file or a list of requirements shows."""
    extras = {each for found in EXTRA.findall(text) for each in re.findall(r"\w+", found)}
    stores = {WITH_STORE} if STATE_OPTION.search(text) else set()
    return frozenset(IN_TEXT.findall(text)) | (extras & {"redis", "sqs"}) | stores


def _texts(file: PythonFile, node: cst.CSTNode, seen: set[cst.CSTNode]) -> Iterator[str]:
    """The strings and names in an expression, and in the values of the variables that it uses."""
    if node in seen:
        return
    seen.add(node)
    if isinstance(node, cst.SimpleString):
        yield node.raw_value
    elif isinstance(node, cst.FormattedStringText):
        yield node.value
    elif isinstance(node, cst.Name):
        yield node.value
        value, _ = file.bound_to(node)
        if value is not None:
            yield from _texts(file, value, seen)
    for child in node.children:
        yield from _texts(file, child, seen)
