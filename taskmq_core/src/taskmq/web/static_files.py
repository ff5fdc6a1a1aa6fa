"""The dashboard's style sheet, script and icon."""

from __future__ import annotations

import hashlib

from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response

from taskmq.base.package_data import read_bytes

__all__ = ["MEDIA_TYPES", "read_static", "serve_static"]

MEDIA_TYPES = {
    "dashboard.css": "text/css",
    "dashboard.js": "text/javascript",
    "logo.svg": "image/svg+xml",
}
"""By file name. No other file is served."""


def read_static(name: str) -> bytes:
    return read_bytes("taskmq.web", f"static/{name}")


def serve_static(request: Request) -> Response:
    name = request.path_params["name"]
    if name not in MEDIA_TYPES:
        raise HTTPException(404)
    content = read_static(name)
    headers = {"etag": f'"{hashlib.sha256(content).hexdigest()[:32]}"'}
    if headers["etag"] in request.headers.get("if-none-match", ""):
        return Response(status_code=304, headers=headers)
    return Response(content, headers=headers, media_type=MEDIA_TYPES[name])
