"""Decide who may use the dashboard: Host check, authentication and security headers."""

from __future__ import annotations

import base64
import inspect
import ipaddress
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from starlette.concurrency import run_in_threadpool
from starlette.datastructures import MutableHeaders
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from taskmq.errors import ConfigError

__all__ = ["AccessMiddleware", "AccessPolicy", "Authenticate", "User", "is_loopback"]

HEADERS = {
    "content-security-policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    ),
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
}
PROXY_HEADERS = (
    "cdn-loop",
    "cf-",
    "fly-",
    "forwarded",
    "tailscale-",
    "true-client-ip",
    "via",
    "x-amzn-trace-id",
    "x-client-ip",
    "x-envoy-",
    "x-forwarded-",
    "x-original-",
    "x-real-ip",
    "x-scheme",
)
"""How the names of the headers that proxies add begin."""
MAX_USER_NAME = 100


@dataclass(frozen=True)
class User:
    """An authenticated user. ``name`` is logged with each action."""

    name: str
    read_only: bool = False


Authenticate = Callable[[Request], User | Awaitable[User | None] | None]
"""Returns the user of a request, or ``None`` to refuse it."""


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return host == "localhost"


@dataclass(frozen=True)
class AccessPolicy:
    """The access arguments of `create_app`. Raises `ConfigError` if they conflict."""

    password: str | Mapping[str, str] | None
    authenticate: Authenticate | None
    allowed_hosts: Sequence[str]
    read_only: bool

    def __post_init__(self) -> None:
        passwords = (
            self.password.values() if isinstance(self.password, Mapping) else [self.password]
        )
        if not passwords or "" in passwords:
            raise ConfigError("the dashboard's password is empty: set one, or pass None")
        if self.password and self.authenticate:
            raise ConfigError("pass password or authenticate, not both")
        if isinstance(self.allowed_hosts, str):
            raise ConfigError(f"allowed_hosts must be a list, such as [{self.allowed_hosts!r}]")
        if self.allowed_hosts and not (self.password or self.authenticate):
            raise ConfigError("allowed_hosts needs authentication: pass password or authenticate")

    async def user_of(self, request: Request) -> User:
        """Raises `HTTPException` if the request is refused."""
        host = _host_name(request.headers.get("host", ""))
        if self.allowed_hosts and host not in map(_host_name, self.allowed_hosts):
            raise HTTPException(400, f"Host {host!r} is not among the allowed hosts.")
        if self.authenticate is not None:
            found = await run_in_threadpool(self.authenticate, request)
            user = await found if inspect.isawaitable(found) else found
            if not isinstance(user, User):
                raise HTTPException(403, "You are not allowed to use this dashboard.")
        elif self.password is not None:
            user = _basic_user(request, self.password)
        else:
            user = _local_user(request, host)
        return User(user.name, user.read_only or self.read_only)


class AccessMiddleware:
    """Applies an `AccessPolicy` to every request, and sets ``request.state.taskmq_user``."""

    def __init__(self, app: ASGIApp, policy: AccessPolicy) -> None:
        self._app, self._policy = app, policy

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                headers.update(HEADERS)
                headers.setdefault("cache-control", "no-cache" if "etag" in headers else "no-store")
            await send(message)

        app = self._app
        if scope["type"] == "http":
            request = Request(scope)
            try:
                request.state.taskmq_user = await self._policy.user_of(request)
            except HTTPException as refusal:
                app = PlainTextResponse(refusal.detail, refusal.status_code, refusal.headers)
        await app(scope, receive, send_with_headers)


def _host_name(header: str) -> str:
    name = header[1:].partition("]")[0] if header.startswith("[") else header.partition(":")[0]
    return name.lower()


def _local_user(request: Request, host: str) -> User:
    advice = "Without authentication, the dashboard serves only this machine: set a password."
    if not is_loopback(host):
        raise HTTPException(400, f"Host {host!r} is not a loopback name. {advice}")
    if request.client is None or not is_loopback(request.client.host):
        raise HTTPException(403, advice)
    if sign := _sign_of_proxy(request):
        raise HTTPException(403, f"This request {sign}. {advice}")
    return User("local user")


def _sign_of_proxy(request: Request) -> str | None:
    headers = request.headers
    for name in headers:
        if name.startswith(PROXY_HEADERS):
            return f"has the header {name}, which a proxy adds"
    for name in ("origin", "referer"):
        address = headers.get(name, "//localhost").partition("//")[2]
        if not is_loopback(_host_name(address.partition("/")[0].rpartition("@")[2])):
            return f"has the {name.title()} of another site; if you followed a link, enter the URL"
    if request.scope.get("http_version") == "1.0" and headers.get("connection") == "close":
        return "uses HTTP/1.0, as nginx does when it passes a request on"
    return None


def _basic_user(request: Request, passwords: str | Mapping[str, str]) -> User:
    scheme, _, encoded = request.headers.get("authorization", "").partition(" ")
    try:
        name, _, given = base64.b64decode(encoded).partition(b":")
    except ValueError:
        name = given = b""
    user = name.decode(errors="replace")
    password = passwords if isinstance(passwords, str) else passwords.get(user, "")
    is_right = secrets.compare_digest(given, password.encode())
    if scheme.lower() != "basic" or not password or not is_right:
        challenge = {"www-authenticate": 'Basic realm="taskmq", charset="UTF-8"'}
        raise HTTPException(401, "Sign in with your name and the dashboard's password.", challenge)
    return User(user[:MAX_USER_NAME] or "anonymous")
