"""Check an app against its live broker, and list what will differ from Celery."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from kombu.utils.uuid import uuid

from celery._bridge.engine import engine_for
from celery._bridge.publishing.hooks import task_hooks
from celery._bridge.publishing.route import Form, Route, route_of
from celery._bridge.publishing.served_queues import missing_worker
from celery.canvas.allow_list import reason_of_task
from celery.canvas.route import route_of_canvas
from taskmq.base.celery.releases import SETTING, named_release, release_of, reported_version
from taskmq.base.urls import without_passwords
from taskmq_celery.configuration.checks import PREFORK_ONLY, check_settings, unused_settings
from taskmq_celery.configuration.engine_config import is_wanted
from taskmq_celery.configuration.requirements import unmet_requirements
from taskmq_celery.wire.kombu_connection import checks_certificate
from taskmq_celery.wire.mode import Mode, first_url, mode_of
from taskmq_celery.wire.policy import at_most_once_tasks
from taskmq_celery.wire.queue_names import QueueNames

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["Finding", "examine"]

MAX_NAMES = 5
REDIS_URLS = ("redis", "sentinel", "unix")


class Finding(NamedTuple):
    """One line of the report. With an ``error`` the app does not work as configured."""

    level: Literal["ok", "differs", "warning", "error"]
    subject: str
    text: str


Check = Callable[[Any], Iterator[Finding]]


def examine(app: Celery) -> list[Finding]:
    """Import the app's tasks and connect to its broker and backend. Publishes no task."""
    findings = _run(app, "release", _release)
    findings += _run(app, "requirements", _requirements)
    if findings[0].level != "error":
        findings += _run(app, "settings", _settings)
    if all(each.level != "error" for each in findings):
        findings += _run(app, "tasks", _tasks)
        findings += _run(app, "wire", _routes)
        findings += _run(app, "broker", _safer_defaults)
        findings += _run(app, "broker", _broker)
        findings += _run(app, "result backend", _backend)
    return findings


def _run(app: Celery, subject: str, check: Check) -> list[Finding]:
    findings: list[Finding] = []
    try:
        findings.extend(check(app))
    except Exception as error:  # the app's own modules and any driver may raise
        text = without_passwords(" ".join(f"{type(error).__name__}: {error}".split()))
        findings.append(Finding("error", subject, text))
    return findings


def _release(app: Celery) -> Iterator[Finding]:
    major, minor = release_of(app.conf)
    reason = f"{SETTING} names it"
    if named_release(app.conf) is None:
        reason = f"the installed version is {reported_version()}; {SETTING} can name another"
    yield Finding("ok", "release", f"behaves as Celery {major}.{minor}, because {reason}")


def _requirements(app: Celery) -> Iterator[Finding]:
    for package, requirement in unmet_requirements():
        text = (
            f"{package} requires {requirement}, so its next install would put Celery back. Upgrade "
            "it, or build taskmq with a version that it accepts in TASKMQ_CELERY_VERSION"
        )
        yield Finding("warning", "requirements", text)


def _settings(app: Celery) -> Iterator[Finding]:
    conf, mode = app.conf, mode_of(app)
    check_settings(conf)
    if mode.needs_store_without_lua:
        yield Finding("ok", "lua", "not used: workers claim messages with RPOPLPUSH, under a lease")
    if mode.advances_canvases_in_broker:
        text = "celery purge drops the ready steps of a canvas; deleting the Redis list does not"
        yield Finding("differs", "purge", text)
    for name, reason in unused_settings(conf).items():
        if name not in PREFORK_ONLY or conf.worker_pool != "prefork":
            yield Finding("differs", name, f"has no effect: {reason}")


def _tasks(app: Celery) -> Iterator[Finding]:
    app.loader.import_default_modules()
    tasks = {name: task for name, task in app.tasks.items() if not name.startswith("celery.")}
    yield Finding("ok", "tasks", f"{len(tasks)} registered")
    if repeated := [name for name, task in tasks.items() if task.acks_late is None]:
        setting = app.conf.spelling_of("task_acks_late")
        text = (
            "a task can now run again after its worker dies or loses its broker connection; "
            f"set {setting} = False for Celery's behaviour, in which it is lost instead. "
            f"This applies to {_summarize_names(repeated)}"
        )
        yield Finding("differs", "delivery", text)
    if once := list(at_most_once_tasks(app) & tasks.keys()):
        text = "run at most once (acks_late=False), which limits prefetching"
        yield Finding("differs", "delivery", f"these tasks {text}: {_summarize_names(once)}")


def _routes(app: Celery) -> Iterator[Finding]:
    """Run after `_tasks`: importing the tasks installs their hooks."""
    task = app.signature("celery.accumulate")  # has no hooks or options of its own
    yield _route_finding("single tasks", route_of(app, task.task, {}))
    chain = task | task
    chains = route_of_canvas(app, chain, {})
    is_native = chains.form is Form.JOB or chains.reason == missing_worker(app, chain)
    if is_native and mode_of(app).sends_task_messages:
        text = "native jobs where a taskmq worker serves their queues, and otherwise messages"
        yield Finding("ok", "wire", f"chains and chords are {text}")
    else:
        yield _route_finding("chains and chords", chains)
        if chains.form is not Form.JOB:
            return
    form, reasons = Form.STEP, task_hooks(app)
    if mode_of(app).sends_task_messages:
        form = Form.MESSAGE
        reasons = {name: why for name in app.tasks if (why := reason_of_task(app, name))}
    if reasons:
        route = Route(form, next(iter(reasons.values())))
        yield _route_finding(f"canvases with {_summarize_names(list(reasons))}", route)


def _route_finding(subject: str, route: Route) -> Finding:
    text = f"{subject} are {route.form.value}, because {route.reason}"
    if route.form is Form.MESSAGE:
        return Finding("ok", "wire", text)
    return Finding("differs", "wire", f"{text}. Celery workers cannot run them")


def _safer_defaults(app: Celery) -> Iterator[Finding]:
    """They need no connection, and so also explain one that fails."""
    if not mode_of(app).has_celery_queues:
        return
    connection = app.connection_for_write()
    driver = connection.transport.driver_type
    if driver == "amqp" and connection.transport_options.get("confirm_publish", True):
        text = (
            "publishes to RabbitMQ are confirmed, so delay() waits for the broker; "
            "confirm_publish=False in broker_transport_options turns that off"
        )
        yield Finding("differs", "confirms", text)
    if connection.ssl and driver in ("amqp", "redis"):
        prefix = "ssl_" if driver == "redis" else ""
        if checks_certificate(connection):
            text = f"is checked; for a self-signed server, set {prefix}ca_certs in broker_use_ssl"
            yield Finding("differs", "TLS", f"the broker's certificate {text}")
        else:
            text = f"is not checked, because of {prefix}cert_reqs; set {prefix}ca_certs instead"
            yield Finding("warning", "TLS", f"the broker's certificate {text}")


def _broker(app: Celery) -> Iterator[Finding]:
    mode, url = mode_of(app), without_passwords(first_url(app.conf.broker_write_url))
    if mode.has_celery_queues:
        for connect in (app.connection_for_read, app.connection_for_write):
            with connect() as connection:
                connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
                url = connection.as_uri() + (" with TLS" if connection.ssl else "")
    depths = engine_for(app).transport.stats(sorted(QueueNames(app).all()))
    yield Finding("ok", "broker", f"connected to {url}")
    for each in depths:
        counts = f"{each.ready} ready, {each.delayed} delayed, {each.dead} dead letters"
        yield Finding("ok", f"queue {each.queue}", counts)
    for text in _broker_risks(app, mode):
        yield Finding("warning", "broker", text)
    if first_url(app.conf.broker_write_url).startswith(REDIS_URLS):
        from taskmq_celery.wire.redis.diagnosis import replica_wait  # needs redis-py

        store_url = None if mode.has_celery_queues else engine_for(app).config.transport
        waits, text = replica_wait(app, store_url)
        yield Finding("differs" if waits else "ok", "replicas", text)


def _broker_risks(app: Celery, mode: Mode) -> list[str]:
    """The broker's findings. Each package needs its own client library, so only one is imported."""
    if mode.has_lua_intake:
        from taskmq_celery.wire.redis import diagnosis

        return diagnosis.findings(app)
    if mode.has_kombu_consumer:
        from taskmq_celery.wire import broker

        return broker.findings(app)
    return []


def _backend(app: Celery) -> Iterator[Finding]:
    if is_wanted(app.conf.result_backend):
        app.backend.get_task_meta(uuid())
        yield Finding("ok", "result backend", f"{type(app.backend).__name__} answers")


def _summarize_names(names: list[str]) -> str:
    more = f" and {len(names) - MAX_NAMES} more" if len(names) > MAX_NAMES else ""
    return ", ".join(sorted(names)[:MAX_NAMES]) + more
