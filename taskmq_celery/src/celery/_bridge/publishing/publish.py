"""Publish one task: decide its route, build its message, and send it in that form."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery._bridge.app.configured import properly_configured
from taskmq_celery.wire.mode import broker_of

from .amqp_publishing import keep_amqp_template
from .hooks import is_observed
from .job_publishing import is_compiling, publish_job, publish_repeatable_job
from .message_builder import arguments_of
from .message_publishing import broker_message, send_message
from .redis_publishing import keep_list_template
from .route import Form, route_of
from .stepwise import in_steps, send_step
from .templates import Sent, can_have_template, send_from_template

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Sent", "publish")


def publish(app: Celery, name: str, args: Any, kwargs: Any, options: dict[str, Any]) -> Sent:
    """Publish one task with everything that is to run after it.

    Raises what `celery._bridge.publishing.submission.submit` raises; nothing was stored then.
    """
    args, kwargs = arguments_of(args, kwargs)
    if is_compiling():
        return publish_job(app, name, args, kwargs, options)
    may_cache = not (is_observed() or in_steps())
    with properly_configured():
        if may_cache and (sent := send_from_template(app, name, args, kwargs, options)):
            return sent
        form = route_of(app, name, options).form
        may_cache = may_cache and form is not Form.STEP and can_have_template(app, options, form)
        if form is Form.JOB:
            store = publish_repeatable_job if may_cache else publish_job
            return store(app, name, args, kwargs, options)
        built = broker_message(app, name, args, kwargs, options)
        if form is Form.STEP:
            send_step(app, name, built.message, built.routing)
        else:
            send_message(app, name, built.message, built.routing, options.get("producer"))
            if may_cache:
                is_scripted = broker_of(app.conf).has_lua_intake
                keep_template = keep_list_template if is_scripted else keep_amqp_template
                keep_template(app, name, options, built)
    return Sent(options["task_id"], bool(options.get("ignore_result")), form is Form.MESSAGE)
