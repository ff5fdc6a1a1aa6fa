"""Publish one task: decide its route, build its message, and send it in that form.

Each form's module is imported when it is first used. Only jobs and steps need the engine.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery._bridge.app.configured import properly_configured
from taskmq_celery.wire.mode import broker_of

from .destinations import destination
from .hooks import is_observed
from .message_builder import BuiltMessage, arguments_of
from .message_publishing import broker_message, send_message
from .route import Form, captured_steps, compiling, in_steps, route_of
from .templates import Sent, can_have_template, find_template, is_plain

if TYPE_CHECKING:
    from celery.app.amqp import AMQP
    from celery.app.base import Celery

__all__ = ("publish",)


def publish(amqp: AMQP, name: str, args: Any, kwargs: Any, options: dict[str, Any]) -> Sent:
    """``app.amqp.publish``: send one task and its successors, with the options of ``send_task``.

    Raises what `celery._bridge.publishing.submission.submit` raises; nothing was stored then.
    """
    app = amqp.app
    args, kwargs = arguments_of(args, kwargs)
    if compiling.get() is not None:
        from .job_publishing import publish_job

        return publish_job(app, name, args, kwargs, options)
    may_cache = not (is_observed() or in_steps())
    with properly_configured():
        template = find_template(app, name, options) if may_cache else None
        if template is not None and (sent := template.send(args, kwargs, options)):
            return sent
        form = route_of(app, name, options).form
        may_cache = may_cache and form is not Form.STEP
        if form is Form.JOB:
            from .job_publishing import publish_job, publish_repeatable_job

            may_cache = may_cache and can_have_template(app, name, options, form)
            store = publish_repeatable_job if may_cache else publish_job
            return store(app, name, args, kwargs, options)
        built = broker_message(app, name, args, kwargs, options)
        if form is Form.STEP and _needs_message(app, name, options, built):
            form = Form.MESSAGE
        if form is Form.STEP:
            from .stepwise import send_step

            send_step(app, name, built.message, built.routing)
        else:
            send_message(app, name, built.message, built.routing, options.get("producer"))
            if may_cache and is_plain(app, built) and can_have_template(app, name, options, form):
                _keep_template(app, name, options, built)
    return Sent(options["task_id"], bool(options.get("ignore_result")), form is Form.MESSAGE)


def _needs_message(app: Celery, name: str, options: dict[str, Any], built: BuiltMessage) -> bool:
    """Whether no worker would find a step in the store. A captured step is not stored."""
    from .served_queues import needs_message

    if options["task_id"] in (captured_steps.get() or ()):
        return False
    return needs_message(app, name, destination(app.amqp, built.routing)[0])


def _keep_template(app: Celery, name: str, options: dict[str, Any], built: BuiltMessage) -> None:
    if broker_of(app.conf).has_lua_intake:
        from .redis_publishing import keep_list_template

        keep_list_template(app, name, options, built)
    else:
        from .amqp_publishing import keep_amqp_template

        keep_amqp_template(app, name, options, built)
