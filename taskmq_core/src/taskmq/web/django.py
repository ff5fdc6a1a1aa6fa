"""Mount the dashboard in a Django project, under WSGI or ASGI, behind the staff login."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.cookies import SimpleCookie
from typing import Any, Literal

from django.conf import settings
from django.core.exceptions import PermissionDenied
from django.db import transaction
from django.http import Http404, HttpRequest, HttpResponse, JsonResponse
from django.urls import NoReverseMatch, include, path, reverse
from django.utils.cache import get_conditional_response, set_response_etag
from django.views.decorators.csrf import csrf_exempt
from starlette.requests import Request
from starlette.responses import Response

from taskmq.app import App
from taskmq.errors import ConfigError
from taskmq.frontend import FrontEndApp
from taskmq.integrations.django.permissions import ACT, VIEW, create_after_migrate
from taskmq.integrations.django.project import active_app
from taskmq.tasks.adoption import adopter

from .access import HEADERS, User
from .actions import enabled_actions
from .application import Endpoints, audit, context_of
from .job_data import Redact
from .static_files import MEDIA_TYPES, read_static

__all__ = ["dashboard_urls"]

ReadOnly = bool | Callable[[HttpRequest], bool]


def dashboard_urls(
    app: object = None,
    *,
    permissions: Literal[True] = True,
    read_only: ReadOnly = False,
    allow_submit: bool = False,
    redact: Redact | None = None,
) -> Any:
    """The dashboard's URLs, for active staff users. Its first page is ``taskmq:dashboard``.

    >>> urlpatterns = [path("taskmq/", dashboard_urls())]

    ``app`` is a `taskmq.App` or a Celery app; by default, the app of the ``TASKMQ`` setting.
    A user needs the permission ``taskmq_web.view_dashboard`` to get in, and
    ``taskmq_web.change_dashboard`` to act; ``permissions`` cannot turn that off.
    ``read_only`` may be a function of the request. Raises `ConfigError`.
    """
    if not permissions:
        raise ConfigError(f"remove permissions=False, and grant your staff {VIEW} or {ACT}")
    if app is None and adopter() is None and not hasattr(settings, "TASKMQ"):
        raise ConfigError("settings.TASKMQ is not set: pass your app, as in dashboard_urls(app)")
    if not (app is None or isinstance(app, (App, FrontEndApp))):
        raise ConfigError(f"expected a taskmq.App or a Celery app, got {app!r}")
    create_after_migrate()  # migrate's system checks import the URLs
    options = _Options(read_only, allow_submit, redact)
    # The dashboard checks its own CSRF token, with or without Django's middleware.
    view = csrf_exempt(_Dashboard(app, options).serve)
    view.login_required = False  # `LoginRequiredMiddleware` would skip the admin's login page.
    for alias in settings.DATABASES:  # A request's transaction could lock a store in that database.
        view = transaction.non_atomic_requests(alias)(view)
    return include(([path("", view, name="dashboard"), path("<path:page>", view)], "taskmq"))


@dataclass(frozen=True)
class _Options:
    read_only: ReadOnly
    allow_submit: bool
    redact: Redact | None

    def is_read_only(self, request: HttpRequest) -> bool:
        if not request.user.has_perm(ACT):
            return True
        return bool(self.read_only(request) if callable(self.read_only) else self.read_only)

    def missing_right(self, request: HttpRequest) -> str:
        """Why the user may not get in; empty if they may."""
        user = request.user
        if not (user.is_active and user.is_staff):
            return "Sign in as a staff user."
        if not (user.has_perm(VIEW) or user.has_perm(ACT)):
            return f"You need the permission {VIEW}."
        return ""


class _Dashboard:
    def __init__(self, app: object, options: _Options) -> None:
        self._app, self._options = app, options
        self._building = threading.Lock()
        self._by_process: dict[int, Endpoints] = {}

    def serve(self, request: HttpRequest, page: str = "", **_: object) -> HttpResponse:
        if reason := self._options.missing_right(request):
            return _refusal(request, page, reason)
        if page.startswith("static/"):
            response = _static_file(request, page.removeprefix("static/"))
        else:
            read_only = self._options.is_read_only(request)
            converted = _starlette_request(request, page)
            converted.state.taskmq_user = User(str(request.user.get_username()), read_only)
            response = _django_response(self._endpoints().respond(converted, request.body))
        for name, value in HEADERS.items():
            response[name] = value
        response["cache-control"] = "private, no-cache" if "etag" in response else "no-store"
        return response

    def _endpoints(self) -> Endpoints:
        """Built on a process's first request: threads and connections do not survive a fork."""
        with self._building:
            if os.getpid() not in self._by_process:
                app = active_app() if self._app is None else self._app
                options = self._options
                context = context_of(
                    app,
                    enabled_actions(allow_submit=options.allow_submit),
                    read_only=options.read_only is True,
                    redact=options.redact,
                )
                self._by_process[os.getpid()] = Endpoints(context)
            return self._by_process[os.getpid()]


def _refusal(request: HttpRequest, page: str, reason: str) -> HttpResponse:
    if request.method == "POST" and request.user.is_authenticated:
        audit.warning("%r: %r refused: %s", request.user.get_username(), page, reason)
    if page.startswith("api/") or request.headers.get("accept") == "application/json":
        return JsonResponse({"error": reason}, status=403)
    if request.user.is_authenticated:  # A login page may send such a user straight back.
        raise PermissionDenied(reason)
    # Imported here: it loads models, which need the project to be set up.
    from django.contrib.auth.views import redirect_to_login

    try:
        login = reverse("admin:login")
    except NoReverseMatch:
        login = settings.LOGIN_URL
    return redirect_to_login(request.get_full_path(), login)


def _static_file(request: HttpRequest, name: str) -> HttpResponse:
    """The dashboard serves its own three files, so that it needs no ``collectstatic``."""
    if name not in MEDIA_TYPES:
        raise Http404
    response = set_response_etag(HttpResponse(read_static(name), MEDIA_TYPES[name]))
    return get_conditional_response(request, response["etag"], response=response)


def _starlette_request(request: HttpRequest, page: str) -> Request:
    headers = [
        (name.lower().encode(), value.encode("latin-1", "replace"))
        for name, value in request.headers.items()
    ]
    return Request(
        {
            "type": "http",
            "method": request.method,
            "scheme": request.scheme,
            "root_path": request.path.removesuffix(page).removesuffix("/"),
            "path": request.path,
            "query_string": request.GET.urlencode().encode(),
            "headers": headers,
        }
    )


def _django_response(response: Response) -> HttpResponse:
    converted = HttpResponse(response.body, response.headers["content-type"], response.status_code)
    for cookie in response.headers.getlist("set-cookie"):
        converted.cookies.update(SimpleCookie(cookie))
    return converted
