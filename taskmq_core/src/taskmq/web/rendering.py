"""Render the templates. Autoescaping is on, and no template marks job text as safe."""

from __future__ import annotations

import datetime
import secrets
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse

from taskmq.admin.diagnosis import format_duration
from taskmq.base.package_data import read_text
from taskmq.base.units import format_measured

from .bar_charts import bar_chart_of
from .charts import chart_of
from .submissions import COOKIE, csrf_token

__all__ = ["Renderer"]

FILTERS = ("id", "task", "argument", "queue", "state", "since", "until", "error", "search", "name")
"""The query parameters that links to other pages of a list keep."""
LAST_INSTANT = 253_402_214_399.0
"""A day before the end of the year 9999, so that it exists in every time zone."""


class Renderer:
    def __init__(self, zone: datetime.tzinfo) -> None:
        self._templates = jinja2.Environment(
            loader=jinja2.FunctionLoader(lambda name: read_text("taskmq.web", f"templates/{name}")),
            autoescape=True,
            auto_reload=False,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._templates.filters.update(
            duration=_duration,
            measured=lambda seconds: "\N{EN DASH}" if seconds is None else format_measured(seconds),
            number=_number,
            percent=_percent,
            instant=partial(_time, zone, "%Y-%m-%d %H:%M:%S %Z"),
            clock=partial(_time, zone, "%H:%M:%S"),
            short_time=partial(_time, zone, "%b %d, %H:%M"),
            iso=partial(_time, datetime.timezone.utc, "%Y-%m-%dT%H:%MZ"),
        )
        self._templates.globals.update(chart_of=chart_of, bar_chart_of=bar_chart_of, zone=zone)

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
            once=secrets.token_hex(8),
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


def _percent(share: float) -> str:
    return "< 0.1 %" if 0 < share < 0.001 else f"{100 * share:.1f} %"


def _time(zone: datetime.tzinfo, pattern: str, at: float) -> str:
    return datetime.datetime.fromtimestamp(min(max(at, 0.0), LAST_INSTANT), zone).strftime(pattern)
