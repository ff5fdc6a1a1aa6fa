"""Build the ASGI app: routes, endpoints and error responses."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import timezone, tzinfo
from functools import partial
from importlib.util import find_spec
from typing import Any

import msgspec
from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Match, Route, Router

from taskmq import errors
from taskmq.admin.masking.redaction import load_hook
from taskmq.app import App
from taskmq.base.text import shortened
from taskmq.base.units import zone_of
from taskmq.base.urls import without_passwords
from taskmq.frontend import FrontEndApp
from taskmq.transport import keeps_jobs
from taskmq.transport.event_source import event_source_of

from .access import AccessMiddleware, AccessPolicy, Authenticate
from .actions import ACTIONS, RepeatGuard, enabled_actions, perform
from .context import Context, Fields
from .job_data import JobData, Redact
from .monitor import Monitor
from .rendering import Renderer
from .sampler import HISTORY, Sampler
from .static_files import serve_static
from .submissions import read_body, read_form, read_json
from .views import jobs, limits, schedules, status, submit, tasks, workflows

__all__ = ["Endpoints", "context_of", "create_app"]

audit = logging.getLogger("taskmq.web.audit")

View = Callable[[Context, Fields], dict[str, Any]]
VIEWS: dict[str, View] = {
    "/": status.overview,
    "/tasks": tasks.tasks,
    "/tasks/{name:path}": tasks.task,
    "/queues": status.queues,
    "/limits": limits.limits,
    "/workers": status.workers,
    "/schedules": schedules.schedules,
    "/jobs": jobs.jobs,
    "/jobs/{id:path}": jobs.job,
    "/submit": submit.submit,
    "/dead-letters": jobs.dead_letters,
    "/workflows": workflows.workflows,
    "/workflows/{id:path}": workflows.workflow,
}
"""A view's template has the name of its function."""
API_VIEWS: dict[str, View] = {"/tasks": tasks.tasks_with_series}
"""The views whose JSON has more than their page."""
CONFLICTS = (errors.IdempotencyConflict, errors.JobFinished)
NOT_FOUND = (errors.UnknownJob, errors.UnknownSchedule, errors.UnknownWorkflow)
TITLES = {403: "Not allowed", 404: "Not found", 503: "The store is unavailable"}
MAX_MESSAGE = 2000
"""Characters of an error, which may quote the request."""
NO_SUBMIT = "Submitting is off: start with --allow-submit, or pass allow_submit=True."


def create_app(
    app: object,
    *,
    password: str | Mapping[str, str] | None = None,
    authenticate: Authenticate | None = None,
    allowed_hosts: Sequence[str] = (),
    read_only: bool = False,
    allow_submit: bool = False,
    redact: Redact | None = None,
) -> Starlette:
    """The dashboard of a `taskmq.App` or a Celery app. It can be mounted under any path.

    >>> site.mount("/jobs", create_app(app, password=secret))

    ``password`` is for HTTP Basic: one for every name, or a mapping from names to passwords.
    Without it or ``authenticate``, the dashboard answers only direct requests from this machine.
    ``allowed_hosts`` restricts the Host header. With ``allow_submit``, users who may act can submit
    any task with any arguments. ``redact(task, field, value)`` filters job data before it is shown.
    Raises `ConfigError`.
    """
    policy = AccessPolicy(password, authenticate, allowed_hosts, read_only)
    actions = enabled_actions(allow_submit=allow_submit)
    context = context_of(app, actions, read_only=read_only, redact=redact)
    endpoints, sampler = Endpoints(context), context.sampler

    @asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        if sampler.monitor is not None:
            sampler.monitor.idle_timeout = None  # this process is there to serve the dashboard
        sampler.start()
        yield
        await run_in_threadpool(sampler.stop)

    dashboard = Starlette(
        routes=[
            Route("/static/{name}", serve_static),
            *endpoints.routes,
            *_metrics_routes(context.app),
        ],
        middleware=[Middleware(AccessMiddleware, policy=policy)],
        exception_handlers={HTTPException: endpoints.error, errors.TaskmqError: endpoints.error},
        lifespan=lifespan,
    )
    dashboard.state.sampler = sampler
    dashboard.state.endpoints = endpoints
    return dashboard


def context_of(
    app: object, actions: frozenset[str], *, read_only: bool, redact: Redact | None
) -> Context:
    """The state of one dashboard. Raises `ConfigError`."""
    engine = app._taskmq_engine() if isinstance(app, FrontEndApp) else app
    if not isinstance(engine, App):
        raise errors.ConfigError(f"expected a taskmq.App or a Celery app, got {app!r}")
    sampler = Sampler(engine, _monitor_of(engine, read_only=read_only))
    data = JobData(engine._runtime, redact or load_hook(engine.config))
    return Context(engine, sampler, data, actions)


class Endpoints:
    """Serves each view and action twice: for browsers, and as JSON under ``/api``."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._zone = zone_of(context.app.config.timezone)
        self._renderer = Renderer(self._zone)
        self._repeats = RepeatGuard()
        self.routes = self._routes()

    def respond(self, request: Request, body: bytes) -> Response:
        """Answer an authenticated request in this thread, for hosts without an event loop."""
        try:
            for route in self.routes:
                match, scope = route.matches(request.scope)
                if match is Match.FULL:
                    request = Request({**request.scope, **scope})
                    if request.method == "POST":
                        return self._perform(route.name, request, body)
                    response: Response = route.endpoint(request)
                    return response
            raise HTTPException(404)
        except (HTTPException, errors.TaskmqError) as error:
            return self.error(request, error)

    def _routes(self) -> list[Route]:
        routes = []
        for name in ACTIONS:
            action = partial(self._action, name)
            routes.append(Route(f"/actions/{name}", action, methods=["POST"], name=name))
            routes.append(Route(f"/api/{name}", action, methods=["POST"], name=name))
        for path, view in VIEWS.items():
            page = partial(self._view, view)
            routes.append(Route(path, page))
            page = partial(self._view, API_VIEWS.get(path, view))
            routes.append(Route("/api/overview" if path == "/" else f"/api{path}", page))
        return routes

    def error(self, request: Request, error: Exception) -> Response:
        if isinstance(error, HTTPException):
            code, message = error.status_code, error.detail
        else:
            message = shortened(str(error), MAX_MESSAGE)
            code = 503 if isinstance(error, errors.TransportError) else 400
            code = 404 if isinstance(error, NOT_FOUND) else code
            code = 409 if isinstance(error, CONFLICTS) else code
        if _wants_json(request):
            return _json({"error": message}, code)
        title = TITLES.get(code, "The request was not accepted")
        return self._page(request, "message", {"title": title, "text": message, "code": code}, code)

    def _view(self, view: View, request: Request) -> Response:
        zone = self._zone_of(request)
        if (monitor := self._context.sampler.monitor) is not None:
            monitor.start()
        values = view(self._context, Fields({**request.query_params, **request.path_params}, zone))
        values["limitations"] = self._context.app.transport.capabilities.limitations
        values["events"] = None if monitor is None else monitor.coverage()
        values["broker_error"] = self._context.sampler.broker_error
        values["has_store"] = keeps_jobs(self._context.app.transport)
        return _json(values) if _is_api(request) else self._page(request, view.__name__, values)

    async def _action(self, name: str, request: Request) -> Response:
        return await run_in_threadpool(self._perform, name, request, await read_body(request))

    def _perform(self, name: str, request: Request, body: bytes) -> Response:
        user = request.state.taskmq_user
        try:
            if user.read_only:
                raise HTTPException(403, "The dashboard is read-only.")
            if name not in self._context.actions:
                raise HTTPException(403, NO_SUBMIT)
            if request.query_params:
                raise HTTPException(400, "Nothing was changed: send all fields in the body.")
            fields = (read_json if _is_api(request) else read_form)(request, body)
        except HTTPException as refusal:
            audit.warning("%r: %s refused: %s", user.name, name, refusal.detail)
            raise
        form = dict(fields)
        is_once = not _is_api(request) and fields.pop("once", None) is not None
        given = Fields(fields, self._zone_of(request), is_typed=not _is_api(request))
        action = partial(perform, self._context, name, given, user.name)
        outcome = self._repeats.run(name, form, action) if is_once else action()
        if _wants_json(request):
            return _json(outcome.as_document())
        if outcome.confirm is not None:
            confirmed = {**fields, "preview": "", **outcome.confirm}
            values = {"path": name, "fields": confirmed, "text": outcome.message}
            return self._page(request, "confirmation", values)
        title = "Done" if outcome.count else "Nothing was changed"
        return self._page(request, "message", {"title": title, "text": outcome.message})

    def _zone_of(self, request: Request) -> tzinfo:
        return timezone.utc if _is_api(request) else self._zone

    def _page(
        self, request: Request, name: str, values: dict[str, Any], code: int = 200
    ) -> Response:
        app = self._context.app
        shared = {
            "now": app._runtime.clock.now(),
            "store": without_passwords(app.config.transport),
            "actions": () if request.state.taskmq_user.read_only else self._context.actions,
        }
        return self._renderer.page(request, name, {**values, **shared, "page": name}, code)


def _monitor_of(app: App, *, read_only: bool) -> Monitor | None:
    """With a job store, it adds the workers and jobs that are not there."""
    source, has_store = event_source_of(app.transport), keeps_jobs(app.transport)
    if source is None or (has_store and not source.can_broadcast):
        return None
    monitor = Monitor(source, app._runtime.clock, enable_events=not read_only)
    if has_store:  # a site that mounts the dashboard should not decode every event for ever
        monitor.idle_timeout = HISTORY
    return monitor


def _metrics_routes(app: App) -> list[BaseRoute]:
    if find_spec("prometheus_client") is None:
        return []
    from taskmq.observability.prometheus import store_metrics_app  # needs the optional package

    # Route takes a plain function for a request handler; a router makes it an ASGI app.
    return [Route("/metrics", Router(default=store_metrics_app(app)))]


def _is_api(request: Request) -> bool:
    path: str = request.scope["path"]
    return path.removeprefix(request.scope.get("root_path", "")).startswith("/api/")


def _wants_json(request: Request) -> bool:
    return _is_api(request) or request.headers.get("accept") == "application/json"


def _json(value: object, code: int = 200) -> Response:
    return Response(msgspec.json.encode(value), code, media_type="application/json")
