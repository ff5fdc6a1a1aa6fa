"""Translate Celery's settings into the arguments of ``Config``. Unknown settings are refused."""

from __future__ import annotations

import ast
import re
from dataclasses import dataclass

from taskmq_migrate.facts import Facts
from taskmq_migrate.problems import Unclear

from .djangoapps import DATABASE_SCHEDULERS

__all__ = [
    "DEFAULT",
    "NOT_IN_CONFIG",
    "POOLS",
    "RENAMED",
    "WHY_NOT",
    "Setting",
    "check",
    "config_arguments",
    "is_broker_known",
    "literal",
]

DEFAULT = "\0"
"""In the code of a setting that may be absent: the place of the default value."""
UNKNOWN = object()
FOREVER = '"3650d"'

RENAMED = {
    "broker_url": "transport",
    "result_expires": "result_ttl",
    "task_always_eager": "eager",
    "task_default_queue": "default_queue",
    "task_eager_propagates": "eager_propagates",
    "task_soft_time_limit": "task_timeout",
    "task_time_limit": "task_hard_timeout",
    "timezone": "timezone",
    "worker_concurrency": "concurrency",
    "worker_max_tasks_per_child": "max_jobs_per_child",
    "worker_pool": "pool",
}
NOT_IN_CONFIG = frozenset({"beat_schedule", "imports", "include", "task_routes"})
TRANSLATED = frozenset(
    {*RENAMED, *NOT_IN_CONFIG, "enable_utc", "result_backend", "task_ignore_result"}
    | {"worker_max_memory_per_child"}
)
POOLS = {"prefork": '"processes"', "threads": '"threads"', "solo": '"solo"'}
HARMLESS = frozenset(
    {
        # Connection handling, which each store does itself.
        "broker_channel_error_retry",
        "broker_connection_max_retries",
        "broker_connection_retry",
        "broker_connection_retry_on_startup",
        "broker_connection_timeout",
        "broker_heartbeat",
        "broker_pool_limit",
        "redis_backend_health_check_interval",
        "redis_max_connections",
        "redis_retry_on_timeout",
        "redis_socket_connect_timeout",
        "redis_socket_keepalive",
        "redis_socket_timeout",
        "result_backend_always_retry",
        "result_backend_max_retries",
        "result_backend_thread_safe",
        "task_publish_retry",
        "task_publish_retry_policy",
        "worker_cancel_long_running_tasks_on_connection_loss",
        # Details that the store always records.
        "result_extended",
        "result_persistent",
        "task_store_eager_result",
        "task_track_started",
        # Celery's events. Their readers are marked.
        "event_queue_expires",
        "event_queue_ttl",
        "task_send_sent_event",
        "worker_send_task_events",
        # Exchanges have no effect on Redis.
        "task_create_missing_queues",
        "task_default_exchange",
        "task_default_exchange_type",
        "task_default_routing_key",
        # Tuning of Celery's own processes.
        "beat_max_loop_interval",
        "beat_schedule_filename",
        "cache_backend",
        "worker_enable_remote_control",
        "worker_hijack_root_logger",
        "worker_log_color",
        "worker_pool_restarts",
        "worker_prefetch_multiplier",
        "worker_proc_alive_timeout",
        "worker_redirect_stdouts",
    }
)
JSON = ("json", "application/json")
ONLY_AS: dict[str, tuple[object, ...]] = {
    "accept_content": JSON,
    "beat_scheduler": (
        "celery.beat:PersistentScheduler",
        "celery.beat.PersistentScheduler",
        *DATABASE_SCHEDULERS,
    ),
    "broker_transport_options": ("visibility_timeout",),
    "event_serializer": JSON,
    "result_accept_content": JSON,
    "result_backend_transport_options": ("visibility_timeout",),
    "result_serializer": JSON,
    "task_acks_late": (True,),
    "task_reject_on_worker_lost": (True,),
    "task_serializer": JSON,
    "worker_disable_rate_limits": (False,),
}
"""Settings that can be dropped if they have only these values, items or keys."""
ONLY_JSON = "taskmq sends JSON; switch to json, and use app.register_codec for other types"
WHY_NOT = {
    **{name: ONLY_JSON for name, values in ONLY_AS.items() if values is JSON},
    "beat_scheduler": "taskmq has its own scheduler; use app.schedule(...) or PeriodicTask rows",
    "broker_transport_options": "put the store's options into its URL",
    "broker_use_ssl": "use a rediss:// URL with the TLS options in it",
    "task_acks_late": 'remove it, and give ack="on_receipt" to tasks that must not run twice',
    "task_annotations": "set these options on each task",
    "task_default_rate_limit": "set rate_limit= on each task",
    "task_queues": "remove it, and name the queues with -Q in each worker command",
    "task_routes": 'write the routes as a dict such as {"shop.mail.*": {"queue": "mail"}}',
    "worker_pool": 'write "prefork", "threads" or "solo" here, or choose the pool with -P',
}
STORES = frozenset({"memory", "postgres", "postgresql", "redis", "rediss", "sqlite"})
BACKENDS = STORES | {"cache+memory", "disabled", "rpc"}
BACKEND = re.compile(r"""["'](?:([a-z][a-z0-9+]*)://|(django[-_]\w+))""")


@dataclass(frozen=True)
class Setting:
    """The code that reads one setting, and the source of every value that the project gives it."""

    code: str
    values: tuple[str, ...]

    def read(self, default: str = "None") -> str:
        """The code, safe to use as an operand."""
        code = self.code
        if default == "None":
            code = re.sub(rf'(\.get\("\w+"), {DEFAULT}\)', r"\1)", code)
        code = code.replace(DEFAULT, default)
        loose = ast.BinOp | ast.BoolOp | ast.Compare | ast.IfExp | ast.Tuple | ast.UnaryOp
        return f"({code})" if isinstance(_parsed(code), loose) else code

    def over(self, other: Setting | None) -> Setting:
        """This setting where it is present, otherwise ``other``."""
        if other is None or DEFAULT not in self.code:
            return self
        return Setting(self.code.replace(DEFAULT, other.code), self.values + other.values)


def _parsed(code: str) -> ast.expr:
    return ast.parse(f"({code.replace(DEFAULT, 'None')}\n)", mode="eval").body


def literal(code: str) -> object:
    """The value of a literal, otherwise `UNKNOWN`."""
    try:
        return ast.literal_eval(_parsed(code))
    except (TypeError, ValueError):
        return UNKNOWN


def check(name: str, setting: Setting) -> None:
    """Raises `Unclear` unless the engine can honour the setting with each of its values."""
    if not all(_is_allowed(name, each) for each in setting.values):
        why = WHY_NOT.get(name, "taskmq has no such setting; remove it if you do not need it")
        raise Unclear(f"{name}: {why}")
    for value in setting.values if name == "result_backend" else ():
        for scheme, package in BACKEND.findall(value):
            if scheme not in BACKENDS and not scheme.startswith("db+") and package != "django-db":
                raise Unclear(
                    f"result_backend: taskmq keeps results in its own store, not in "
                    f"{scheme or package}; read them with app.result(id), then remove the setting"
                )


def _check_result_rows(settings: dict[str, Setting]) -> None:
    """The app that writes ``TaskResult`` rows reads its options from Django's settings."""
    backend = settings.get("result_backend")
    if backend is None or not any("django-db" in each for each in backend.values):
        return
    for name in ("result_extended", "task_store_eager_result", "task_track_started"):
        key = f"CELERY_{name.upper()}"
        if name in settings and key not in settings[name].code:
            raise Unclear(f"{name}: TaskResult rows follow {key}; move it to Django's settings")


def _is_allowed(name: str, code: str) -> bool:
    if name in ONLY_AS:
        return all(each in ONLY_AS[name] for each in _members(_parsed(code)))
    if name == "worker_pool":
        return literal(code) in tuple(POOLS)
    if name == "task_routes":
        routes = _parsed(code)
        return isinstance(routes, ast.Dict) and all(
            key is not None and _names_a_queue(route)
            for key, route in zip(routes.keys, routes.values, strict=True)
        )
    return name in TRANSLATED or name in HARMLESS


def _members(node: ast.expr) -> list[object]:
    """The items of a list, the keys of a dict, or the one value."""
    items: list[ast.expr | None] = [node]
    if isinstance(node, ast.Dict):
        items = [*node.keys]
    elif isinstance(node, ast.List | ast.Set | ast.Tuple):
        items = [*node.elts]
    return [each.value if isinstance(each, ast.Constant) else UNKNOWN for each in items]


def _names_a_queue(route: ast.expr) -> bool:
    if isinstance(route, ast.Dict):
        return _members(route) == ["queue"]
    if isinstance(route, ast.Call):
        keys = [each.arg for each in route.keywords]
        return ast.unparse(route.func) == "dict" and not route.args and keys == ["queue"]
    return isinstance(route, ast.Constant) and isinstance(route.value, str)


def is_broker_known(facts: Facts, broker: Setting | None) -> bool:
    """Whether the repository shows that the broker is a store. Raises `Unclear` for other ones."""
    schemes = {each for module in facts.modules.values() for each in module.brokers}
    if others := schemes - STORES:
        raise Unclear(
            f"broker_url: {min(others)}:// is not a job store. Use Redis, PostgreSQL or SQLite, or "
            "add a store to RabbitMQ: Config(transport='amqp://...?state=redis://...')"
        )
    values = broker.values if broker is not None else ()
    written = bool(values) and all(isinstance(literal(each), str) for each in values)
    return written or bool(schemes - {"memory"})


def config_arguments(settings: dict[str, Setting], os: str, zone: str = "") -> dict[str, str]:
    """The arguments of ``Config``. ``os`` is that module's name here; ``zone`` reads the time
    zone that applies if no setting names one. Raises `Unclear`."""
    for name, setting in settings.items():
        check(name, setting)
    _check_result_rows(settings)
    backend = _overridden("CELERY_RESULT_BACKEND", settings.get("result_backend"), os)
    found = {
        "transport": _transport(settings, os),
        "default_queue": _or(settings.get("task_default_queue"), '"celery"'),
        "pool": _pool(settings.get("worker_pool")),
        "concurrency": _number(settings.get("worker_concurrency"), f"{os}.cpu_count() or 1"),
    }
    for name in ("task_always_eager", "task_eager_propagates"):
        if name in settings:
            code = settings[name].read()
            found[RENAMED[name]] = code if code in ("True", "False") else f"bool({code})"
    if "eager" in found:
        found["eager_nested"] = "True"
    found |= _results(settings, backend, found.get("eager"))
    for name in ("task_soft_time_limit", "task_time_limit", "worker_max_tasks_per_child"):
        if name in settings:
            found[RENAMED[name]] = _optional_number(settings[name])
    if "worker_max_memory_per_child" in settings:
        kibibytes = _number(settings["worker_max_memory_per_child"], "0")
        found["max_memory_per_child"] = f"{kibibytes} * 1024 or None"
    if "timezone" in settings or zone:
        found["timezone"] = _zone(settings.get("timezone"), zone)
    elif any(each != "True" for each in settings.get("enable_utc", Setting("", ())).values):
        raise Unclear("enable_utc: schedules use the host's time zone; set timezone to name it")
    return found | {
        "serializer": '"typed"',
        "id_format": '"uuid"',
        "max_message_bytes": '"64M"',
        "drain_celery": "True",
        "celery_result_backend": backend if "result_backend" in settings else f"{backend} or None",
    }


def _overridden(variable: str, setting: Setting | None, os: str) -> str:
    """Celery lets an environment variable override this setting."""
    from_environment = f'{os}.environ.get("{variable}")'
    if setting is None:
        return from_environment
    code = setting.read()
    if re.match(rf"""[\w.]*(environ\.get|getenv)\(\s*["']{variable}["']""", code):
        return code
    return f"{from_environment} or {code}"


def _transport(settings: dict[str, Setting], os: str) -> str:
    if "broker_url" in settings or "task_always_eager" in settings:
        return _overridden("CELERY_BROKER_URL", settings.get("broker_url"), os)
    return f'{os}.environ["CELERY_BROKER_URL"]'


def _results(settings: dict[str, Setting], backend: str, eager: str | None) -> dict[str, str]:
    """Celery stores no result without a backend, but an eager call always has one."""
    found, conditions = {}, []
    if "result_backend" not in settings:
        conditions.append(f"bool({backend})")
    if "task_ignore_result" in settings:
        conditions.append(f"not {settings['task_ignore_result'].read()}")
    if conditions and eager != "True":
        stored = " and ".join(conditions).replace("not True", "False").replace("not False", "True")
        found["store_results"] = stored if eager in (None, "False") else f"{eager} or ({stored})"
    if "result_expires" in settings:
        code = settings["result_expires"].read('"1d"')
        value = literal(code)
        is_set = re.match(r"[\w.]*timedelta\(", code) if value is UNKNOWN else value
        otherwise = f"{code} or {FOREVER}" if value is UNKNOWN else FOREVER
        found["result_ttl"] = code if is_set else otherwise
    return found


def _or(setting: Setting | None, default: str) -> str:
    if setting is None:
        return default
    code = setting.read()
    value = literal(code)
    return f"{code} or {default}" if value is UNKNOWN else code if value else default


def _zone(setting: Setting | None, zone: str) -> str:
    code = _or(setting, zone or '"UTC"')
    is_text = setting is None or all(isinstance(literal(each), str) for each in setting.values)
    return code if is_text else f"str({code})"


def _number(setting: Setting | None, default: str) -> str:
    code = _or(setting, default)
    return code if code == default or code.isdigit() else f"int({code})"


def _optional_number(setting: Setting) -> str:
    code = _or(setting, "None")
    is_number = all(
        not isinstance(_parsed(each), ast.Call | ast.Subscript) for each in setting.values
    )
    return code if is_number else f"{_number(setting, '0')} or None"


def _pool(setting: Setting | None) -> str:
    code = '"prefork"' if setting is None else setting.read('"prefork"')
    value = literal(code)
    return POOLS[value] if isinstance(value, str) else f'{code}.replace("prefork", "processes")'
