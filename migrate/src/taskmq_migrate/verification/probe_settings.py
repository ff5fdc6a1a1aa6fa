"""Describe the settings of a native app, without their secrets.

The probe loads this file into the user's interpreter, where it may import the user's ``taskmq``.
"""

from __future__ import annotations

import dataclasses
import hmac
import importlib.metadata
import os
import re
import sys
from collections.abc import Mapping
from types import ModuleType
from typing import Any

Fields = dict[str, Any]
SETTINGS = {
    "celery_beat_file": "beat_schedule_filename",
    "concurrency": "worker_concurrency",
    "dead_letter_ttl": "result_expires",
    "default_queue": "task_default_queue",
    "eager": "task_always_eager",
    "eager_nested": "task_always_eager",
    "eager_propagates": "task_eager_propagates",
    "max_jobs_per_child": "worker_max_tasks_per_child",
    "result_ttl": "result_expires",
    "start_method": "worker_pool_start_method",
    "task_hard_timeout": "task_time_limit",
    "task_timeout": "task_soft_time_limit",
    "timezone": "timezone",
    "transport": "broker_url",
}
"""The fields of ``Config`` that can take the value of a Celery setting as it is."""


def config_values(config: Any) -> Fields:
    """Without ``drain_celery``, which only says whether ``celery`` is installed."""
    names = [each.name for each in dataclasses.fields(config) if each.name != "drain_celery"]
    return {name: getattr(config, name) for name in names}


def values_in_effect(app: Any) -> Fields:
    """The config's values, with the start method that a converted app takes from billiard."""
    values = config_values(app.config)
    if values["start_method"] is None and app._runtime.front_end.default_start_method is not None:
        values["start_method"] = app._runtime.front_end.default_start_method()
    return values


def comparable_config(app: Any, request: Fields) -> Fields:
    """A URL becomes a digest, whose key lasts for one comparison."""

    def shown(value: object) -> object:
        if value is None or isinstance(value, int | float):
            return value
        text = str(value).replace(request["tree"], request["working_tree"])
        digest = hmac.new(request["key"].encode(), text.encode(), "sha256").hexdigest()
        return f"a URL with the digest {digest[:8]}" if "://" in text else text

    return {name: shown(value) for name, value in values_in_effect(app).items()}


def details(app: Any, is_converted: bool) -> Fields:
    """What ``taskmq-migrate finish`` needs to know."""
    celery = sys.modules["celery"].current_app.tasks if "celery" in sys.modules else ()
    own = {each.name for each in app.tasks}
    return {
        "celery_tasks": sorted(
            name for name in set(celery) - own if not name.startswith(("celery.", "taskmq."))
        ),
        "undefined_tasks": sorted({each.task for each in app.schedules} - own),
        "installed": {
            each.name: each.requires or []
            for each in importlib.metadata.distributions()
            if each.name
        },
        "schemes": re.findall(r"(?:^|[?&]state=)([a-z]+)", str(app.config.transport)),
        "queues": app.queues(),
        "result_ttl": app.config.result_ttl if is_converted and app.conf.result_backend else None,
        "converted": converted(app) if is_converted else None,
    }


def converted(app: Any) -> Fields:
    conf, beat = app.conf, app.conf.beat_schedule or {}
    entries = set(beat) if isinstance(beat, Mapping) else {each.name for each in beat}
    entries -= app.periodic_entries.keys()
    routers = sys.modules["taskmq.compat.routes"].router_of(conf) or []
    are_plain = all(
        isinstance(each, dict) and all(isinstance(key, str) for key in each) for each in routers
    )
    return {
        "is_django": any(each.__name__ == "DjangoApp" for each in type(app).__mro__),
        "fields": fields(app),
        "references": references(conf),
        "modules": list(dict.fromkeys(app.task_modules())),
        "base": None if app.Task.__module__.startswith("taskmq") else app.Task.__name__,
        "worker_queues": app.default_worker_queues(),
        "worker_limits": [
            f"--{field.replace('_', '-')} {conf[SETTINGS[field]]}"
            for field in ("task_timeout", "task_hard_timeout")
            if conf[SETTINGS[field]] and not getattr(app.config, field)
        ],
        "routes": routers if are_plain else None,
        "are_routes_native": routers == [conf.task_routes],
        "schedules": [(each.task, each.name in entries) for each in app.schedules],
        "beat_is_dict": isinstance(beat, Mapping),
        "reverses_priorities": any(each.options.get("priority", 0) < 0 for each in app.schedules),
    }


def fields(app: Any) -> Fields:
    """Each field that a setting gives or that is not the default. ``code`` is None for a URL."""
    found, defaults = {}, config_values(type(app.config)())
    for name, value in values_in_effect(app).items():
        candidates = [f"taskmq_{name}", SETTINGS.get(name, "")]
        setting = next((each for each in candidates if each and gives(app, each, name)), None)
        code = None if "://" in repr(value) else repr(value)
        if name == "concurrency" and not setting and value == os.cpu_count():
            code = "os.cpu_count() or 1"
        elif not setting and value == defaults[name]:
            continue
        found[name] = {"setting": setting, "code": code}
    return found


def gives(app: Any, setting: str, field: str) -> bool:
    """Whether a field would have its value if the setting were passed to ``Config``."""
    value = app.conf.given(setting)
    try:
        return value is not None and bool(app.config.replace(**{field: value}) == app.config)
    except Exception:  # Config refuses the value.
        return False


def references(conf: Any) -> dict[str, tuple[str, str]]:
    """An import and an expression for each setting that comes from a settings object."""
    found, source = {}, conf.source
    if os.environ.get("CELERY_BROKER_URL"):
        found["broker_url"] = ("import os", 'os.environ["CELERY_BROKER_URL"]')
    statement, variable = name_of(source)
    for key, name in conf.written().items() if variable else ():
        is_mapping = isinstance(source, Mapping)
        if (source.get(key) if is_mapping else getattr(source, key, None)) == conf.given(name):
            found[name] = (statement, f"{variable}[{key!r}]" if is_mapping else f"{variable}.{key}")
    return found


def name_of(source: object) -> tuple[str, str]:
    """The import of a settings object, and its name. Both are empty if it is no global."""
    if type(source) is ModuleType:
        return f"import {source.__name__}", source.__name__
    # A module moves to the end of sys.modules when it is complete, so the first holder defined it.
    modules: list[tuple[str, object]] = [] if source is None else list(sys.modules.items())
    for name, module in modules:
        for variable, value in vars(module).items() if type(module) is ModuleType else ():
            if value is source:
                return f"from {name} import {variable}", variable
    return "", ""
