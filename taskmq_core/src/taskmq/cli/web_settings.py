"""Resolve the address and the credentials of ``taskmq web`` from its options and variables."""

from __future__ import annotations

import argparse
import os
import sys
from dataclasses import dataclass

from taskmq import ConfigError
from taskmq.base.environment import variable_value

from .options.web import port_number

__all__ = ["PASSWORD", "WebSettings", "web_settings"]

PASSWORD = "TASKMQ_WEB_PASSWORD"  # noqa: S105  # the name of a variable
LOOPBACK, EVERY_INTERFACE = "127.0.0.1", "0.0.0.0"  # noqa: S104  # only with authentication
PORT, FLOWER_PORT = 8555, 5555
UNSUPPORTED = ("FLOWER_AUTH", "FLOWER_AUTH_PROVIDER", "FLOWER_CERTFILE", "FLOWER_UNIX_SOCKET")
"""Settings that protect Flower. To ignore them would expose the dashboard."""


@dataclass(frozen=True)
class WebSettings:
    """Where the dashboard is served, and to whom."""

    host: str
    port: int
    url_prefix: str
    password: str | dict[str, str] | None


def web_settings(arguments: argparse.Namespace) -> WebSettings:
    """Options win over variables, and those over defaults. Raises `ConfigError`."""

    def flower(name: str) -> str | None:
        return variable_value(os.environ, name) if arguments.flower_defaults else None

    for name in filter(flower, UNSUPPORTED):
        raise ConfigError(
            f"{name} is set, but taskmq web has no OAuth, TLS or Unix socket: let a reverse proxy "
            f"provide that, set {PASSWORD}, and unset {name}"
        )
    # Quotes may be part of a password, but two quotes alone are an empty value.
    shared = os.environ[PASSWORD] if variable_value(os.environ, PASSWORD) else None
    users = flower("FLOWER_BASIC_AUTH") if arguments.basic_auth is None else arguments.basic_auth
    password = shared if users is None else _passwords(users)
    host = arguments.host or flower("FLOWER_ADDRESS")
    if arguments.flower_defaults and host in (None, EVERY_INTERFACE):
        host = EVERY_INTERFACE if password else LOOPBACK
        if not password:
            sys.stderr.write(
                "taskmq: warning: without authentication the dashboard serves only this machine "
                f"or container: set {PASSWORD} to serve others\n"
            )
    port = arguments.port
    if port is None:
        default = FLOWER_PORT if arguments.flower_defaults else PORT
        try:
            port = port_number(flower("FLOWER_PORT") or str(default))
        except argparse.ArgumentTypeError as error:
            raise ConfigError(f"FLOWER_PORT: {error}") from None
    prefix = (arguments.url_prefix or flower("FLOWER_URL_PREFIX") or "").strip("/")
    return WebSettings(host or LOOPBACK, port, prefix and f"/{prefix}", password)


def _passwords(text: str) -> dict[str, str]:
    pairs = [each.partition(":") for each in text.split(",")]
    if not all(name and password for name, _, password in pairs):
        raise ConfigError("basic authentication needs USER:PASSWORD, or several with commas")
    return {name: password for name, _, password in pairs}
