"""The opt-in warning that lists the Celery forms which a converted project still uses."""

from __future__ import annotations

import logging
import os
import sys

from taskmq import App
from taskmq.base.name_advice import WORDS
from taskmq.frontend.tasks import adopter

from .all_apps import is_converted

__all__ = ["warn_of_form"]

SETTING = "taskmq_warn_celery_calls"
NATIVE = {
    **{f"task.{name.removesuffix('()')}": text for name, text in WORDS["task"].items()},
    **{f"request.{name}": text for name, text in WORDS["context"].items()},
    **{f"app.{name}": text for name, text in WORDS["app"].items()},
    "AsyncResult": "app.result(job_id)",
    "current_app": "the app itself, or taskmq.current_app() inside a task",
    "current_task": "taskmq.current_task()",
    "result.result": "the native handle's get() or progress",
    "result.state": "the native handle's state, a JobState",
    "task.apply_async_on_commit": WORDS["task"]["delay_on_commit"],
    "task.push_request": "taskmq.testing, which runs the task as a job",
}
_reported: set[tuple[str, str, int]] = set()


def warn_of_form(form: str, app: App | None = None) -> None:
    """Log, once, where the program called the function that calls this one."""
    caller = sys._getframe(2)
    while form.startswith("request.") and caller.f_back and _is_ours(caller.f_globals):
        caller = caller.f_back  # A field is read through the engine's attribute lookup.
    if _is_ours(caller.f_globals):
        return
    site = (form, caller.f_code.co_filename, caller.f_lineno)
    if site not in _reported and _is_on(app):
        _reported.add(site)
        native = NATIVE.get(form, "the attributes of taskmq.current_task()")
        message = "%s:%d: %s is Celery's form; the native one is %s"
        logging.getLogger("taskmq.compat").warning(message, *site[1:], form, native)


def _is_ours(module: dict[str, object]) -> bool:
    return str(module.get("__name__")).startswith("taskmq.")


def _is_on(app: App | None) -> bool:
    """Without an app of its own, a form must not make the current app import its settings."""
    value = os.environ.get(SETTING.upper())
    owner = app or adopter()
    if not value and is_converted(owner) and (app or owner._has_read_settings):
        value = owner.conf.given(SETTING)
    return str(value or "").lower() not in ("", "0", "false", "no", "off")
