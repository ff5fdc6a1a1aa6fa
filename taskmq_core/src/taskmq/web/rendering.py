"""Render the templates. Autoescaping is on, and no template marks job text as safe."""

from __future__ import annotations

from datetime import datetime, timezone
from typing import Any
from urllib.parse import quote, urlencode

import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse

from taskmq.admin.diagnosis import format_duration

from .charts import chart_of
from .submissions import COOKIE, csrf_token

__all__ = ["Renderer"]

FILTERS = ("id", "task", "queue", "state", "since", "until", "error")
"""The query parameters that links to other pages of a list keep."""
LAST_INSTANT = 253_402_300_799.0


class Renderer:
    def __init__(self) -> None:
        self._templates = jinja2.Environment(
            loader=jinja2.PackageLoader("taskmq.web"),
            autoescape=True,
            auto_reload=False,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters.update(duration=_duration, number=_number, utc=_utc)
        self._templates.globals.update(chart_of=chart_of)

    def page(
        self, request: Request, name: str, values: dict[str, Any], status: int = 200
    ) -> HTMLResponse:
        root, token = quote(request.scope.get("root_path", "").rstrip("/")), csrf_token(request)

        def url(path: str, item: str = "", **query: object) -> str:
            given = urlencode({key: value for key, value in query.items() if value})
            return f"{root}/{path}{quote(item, safe='')}{'?' if given else ''}{given}"

        query = dict(request.query_params)
        text = self._templates.get_template(f"{name}.html").render(
            values,
            url=url,
            csrf=token,
            user=request.state.taskmq_user,
            query=query,
            filters={key: query[key] for key in FILTERS if key in query},
        )
        response = HTMLResponse(text.encode(errors="backslashreplace"), status)
        if token != request.cookies.get(COOKIE):
            is_secure = request.scope["scheme"] == "https"
            response.set_cookie(COOKIE, token, path=root or "/", httponly=True, secure=is_secure)
        return response


def _duration(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if 0 < seconds < 0.1 else format_duration(seconds)


def _number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:.1f}"


def _utc(at: float) -> str:
    moment = datetime.fromtimestamp(min(max(at, 0.0), LAST_INSTANT), timezone.utc)
    return moment.strftime("%Y-%m-%d %H:%M:%S UTC")
