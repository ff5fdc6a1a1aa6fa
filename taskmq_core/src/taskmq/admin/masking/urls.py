"""Find the credentials of the URLs in any text, in linear time."""

from __future__ import annotations

import re
from collections.abc import Container, Iterator
from urllib.parse import unquote

__all__ = ["Span", "credential_spans"]

Span = tuple[int, int]

AFTER_SCHEME = re.compile(r'://((?:(?!://)[^\s"])*)')
AUTHORITY = re.compile(r"[^/?#]*")
USER = re.compile(r"([^:/?#\[',]*):")
PORT = re.compile(r"\d{1,5}(?![\w%@!$*+=~-])")
EVIDENT_HOST = re.compile(r"[\w-]+[.:]\w|localhost\b|\[")
TOKEN = re.compile(r"([\w%.~+=*-]+)(:|:x-oauth-basic)?@")
SCHEME_WITH_USER = re.compile(
    r"(?:ssh|ftp|rsync|postgres|postgresql|mysql|mariadb|mssql|mongodb|amqp|abfs|wasb)s?(?:\+\w+)?$"
)
"""In these URLs, a name without a password is a user. Elsewhere it can be a token."""
MAX_SCHEME = 40
CUT = re.compile(r"\.\.\.|…")
ENCODED_PASSWORD = re.compile(
    r"%3A(?:%2F%2F|//)(?:(?!%3A|%2F)[^\s&/])*%3A((?:(?!%40|%2F)[^\s&/])+)%40", re.IGNORECASE
)
"""In a URL that is percent-encoded as a parameter of another."""
PARAMETER = re.compile(r"[?&;#]([\w.%\[\]-]+)=")
PARAMETER_VALUE = re.compile(r"""[^\s\x1b&;#"'<>\\]*""")
SECRET_PARAMETER = re.compile(r"(?:^|[-_])(?:sig|signature|pwd|pass|auth|jwt|sslpassword)$")
"""These are secret in a URL, besides the secret names."""


def credential_spans(text: str, names: Container[str]) -> Iterator[Span]:
    """Where the passwords, tokens and secret query parameters are. The spans may overlap."""
    for url in AFTER_SCHEME.finditer(text):
        scheme = text[max(0, url.start() - MAX_SCHEME) : url.start()]
        start, end = _in_login(scheme.lower(), url[1])
        if end > start:
            yield url.start(1) + start, url.start(1) + end
    yield from (each.span(1) for each in ENCODED_PASSWORD.finditer(text))
    position = 0
    # HTTP clients also quote a path and its query alone, so this needs no scheme.
    while parameter := PARAMETER.search(text, position):
        name, position = unquote(parameter[1]), parameter.end()
        if name in names or SECRET_PARAMETER.search(name.lower()):
            position += len(_matched(PARAMETER_VALUE, text, position).rstrip("),.:"))
            if position > parameter.end():
                yield parameter.end(), position


def _in_login(scheme: str, rest: str) -> Span:
    """The credential in the text after ``://``; an empty span if there is none."""
    at = _matched(AUTHORITY, rest, 0).rfind("@")
    if (token := TOKEN.match(rest)) and token.end() == at + 1:
        return (0, 0) if SCHEME_WITH_USER.search(scheme) else token.span(1)
    user = USER.match(rest)
    if user is None or (at < user.end() and PORT.match(rest, user.end())):
        return 0, 0
    if at < user.end():  # the password may have an unescaped "/", "?" or "#"
        at = rest.find("@", user.end())
    if at < 0:
        cut = CUT.search(rest, user.end())
        return user.end(), cut.start() if cut else 0
    if not EVIDENT_HOST.match(rest, at + 1):  # or one of them after an "@"
        at += rest[at:].partition("?")[0].rfind("@")
    return user.end(), at


def _matched(pattern: re.Pattern[str], text: str, start: int) -> str:
    found = pattern.match(text, start)
    return found[0] if found else ""
