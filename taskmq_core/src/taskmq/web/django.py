"""Mount the dashboard in a Django project, under WSGI or ASGI, behind the staff login."""

from __future__ import annotations

import mimetypes
import os
import threading
from collections.abc import Callable
from http.cookies import SimpleCookie
from typing import Any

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
from taskmq.client.adoption import adopter
from taskmq.errors import ConfigError
from taskmq.integrations.django.project import active_app

from .access import HEADERS, User
from .application import STATIC, Endpoints, create_app
from .job_data import Redact

__all__ = ["dashboard_urls"]

ReadOnly = bool | Callable[[HttpRequest], bool]


def dashboard_urls(
    app: object = None, *, read_only: ReadOnly = False, redact: Redact | None = None
) -> Any:
    """The dashboard's URLs, for active staff users. Its first page is ``taskmq:dashboard``.

    >>> urlpatterns = [path("taskmq/", dashboard_urls())]

    ``app`` is a `taskmq.App` or a Celery app; by default, the app of the ``TASKMQ`` setting.
    ``read_only`` may be a function of the request. Raises `ConfigError`.
    """
    if app is None and adopter() is None and not hasattr(settings, "TASKMQ"):
        raise ConfigError("settings.TASKMQ is not set: pass your app, as in dashboard_urls(app)")
    if not (app is None or isinstance(app, App) or hasattr(app, "__taskmq_app__")):
        raise ConfigError(f"expected a taskmq.App or a Celery app, got {app!r}")
    # The dashboard checks its own CSRF token, with or without Django's middleware.
    view = csrf_exempt(_Dashboard(app, read_only, redact).serve)
    view.login_required = False  # `LoginRequiredMiddleware` would skip the admin's login page.
    for alias in settings.DATABASES:  # A request's transaction could lock a store in that database.
        view = transaction.non_atomic_requests(alias)(view)
    return include(([path("", view, name="dashboard"), path("<path:page>", view)], "taskmq"))


class _Dashboard:
    def __init__(self, app: object, read_only: ReadOnly, redact: Redact | None) -> None:
        self._app, self._read_only, self._redact = app, read_only, redact
        self._building = threading.Lock()
        self._by_process: dict[int, Endpoints] = {}

    def serve(self, request: HttpRequest, page: str = "", **_: object) -> HttpResponse:
        if not (request.user.is_active and request.user.is_staff):
            return _refusal(request, page)
        if page.startswith("static/"):
            response = _static_file(request, page.removeprefix("static/"))
        else:
            read_only = self._read_only(request) if callable(self._read_only) else self._read_only
            converted = _starlette_request(request, page)
            converted.state.taskmq_user = User(str(request.user.get_username()), bool(read_only))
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
                dashboard = create_app(app, read_only=self._read_only is True, redact=self._redact)
                self._by_process[os.getpid()] = dashboard.state.endpoints
            return self._by_process[os.getpid()]


def _refusal(request: HttpRequest, page: str) -> HttpResponse:
    if page.startswith("api/") or request.headers.get("accept") == "application/json":
        return JsonResponse({"error": "Sign in as a staff user."}, status=403)
    if request.user.is_authenticated:  # A login page may send such a user straight back.
        raise PermissionDenied("The dashboard is for staff users.")
    # Imported here: it loads models, which need the project to be set up.
    from django.contrib.auth.views import redirect_to_login

    try:
        login = reverse("admin:login")
    except NoReverseMatch:
        login = settings.LOGIN_URL
    return redirect_to_login(request.get_full_path(), login)


def _static_file(request: HttpRequest, name: str) -> HttpResponse:
    """The dashboard serves its own three files, so that it needs no ``collectstatic``."""
    file = next((each for each in STATIC.iterdir() if each.name == name), None)
    if file is None:
        raise Http404
    response = set_response_etag(HttpResponse(file.read_bytes(), mimetypes.guess_type(name)[0]))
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
