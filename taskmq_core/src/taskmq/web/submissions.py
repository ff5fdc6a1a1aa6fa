"""Read the body of a POST, and protect it against cross-site request forgery."""

from __future__ import annotations

import re
import secrets
from typing import Any
from urllib.parse import parse_qs

from starlette.exceptions import HTTPException
from starlette.requests import Request

from taskmq.codec.exact_numbers import load_input

__all__ = ["COOKIE", "csrf_token", "read_body", "read_form", "read_json"]

COOKIE = "taskmq_csrf"
MAX_BODY = 4 * 1024 * 1024
MAX_FORM_FIELDS = 20_000


def csrf_token(request: Request) -> str:
    """The token in the browser's cookie, or a new one."""
    token = request.cookies.get(COOKIE, "")
    return token if re.fullmatch(r"[0-9a-f]{32}", token) else secrets.token_hex(16)


async def read_body(request: Request) -> bytes:
    """The body, or enough of it to show that it is too large."""
    body = bytearray()
    async for chunk in request.stream():
        body += chunk
        if len(body) > MAX_BODY:
            break
    return bytes(body)


def read_form(request: Request, body: bytes) -> dict[str, Any]:
    """A form's fields. Its token must equal the cookie's."""
    _check(request, body)
    if body.count(b"&") >= MAX_FORM_FIELDS:
        raise HTTPException(413, f"The form has more than {MAX_FORM_FIELDS:,} fields.")
    values = parse_qs(body.decode(errors="replace"), keep_blank_values=True)
    fields: dict[str, Any] = {name: each[-1] for name, each in values.items()}
    fields.pop("then", None)  # the page that the script opens afterwards
    if not secrets.compare_digest(fields.pop("csrf", "").encode(), csrf_token(request).encode()):
        raise HTTPException(403, "The CSRF token is missing or wrong. Reload the page and retry.")
    return {**fields, "ids": values["ids"]} if "ids" in values else fields


def read_json(request: Request, body: bytes) -> dict[str, Any]:
    """An API call's fields. Another site cannot send this content type without a CORS preflight."""
    if request.headers.get("content-type", "").partition(";")[0].strip() != "application/json":
        raise HTTPException(415, "Send a JSON object with Content-Type: application/json.")
    _check(request, body)
    try:
        fields = load_input(body or b"{}")
    except ValueError as error:
        raise HTTPException(400, f"The body is not valid JSON: {error}.") from None
    if not isinstance(fields, dict):
        raise HTTPException(400, "The body must be a JSON object.")
    return fields


def _check(request: Request, body: bytes) -> None:
    # Cookies are shared between ports and subdomains, so the token alone does not exclude those.
    if request.headers.get("sec-fetch-site", "none") not in ("same-origin", "none"):
        raise HTTPException(403, "Requests from other sites are refused.")
    if len(body) > MAX_BODY:
        raise HTTPException(413, f"The request is larger than {MAX_BODY:,} bytes.")
