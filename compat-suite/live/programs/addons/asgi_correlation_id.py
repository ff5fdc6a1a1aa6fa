"""The correlation id that each task inherits from an ASGI request, through Celery's signals."""

import asyncio

import common
import scenario
from asgi_correlation_id import CorrelationIdMiddleware, correlation_id

from celery import signals

app = scenario.celery_app()
scenario.define_tasks(app, lambda task: common.note(task.name, correlation_id.get()))
HEADER = "CORRELATION_ID"


@signals.before_task_publish.connect
def add_header(headers, **_):
    headers[HEADER] = correlation_id.get()


@signals.task_prerun.connect
def read_header(task, **_):
    correlation_id.set(task.request.get(HEADER))


@signals.task_postrun.connect
def clear(**_):
    correlation_id.set(None)


def send(signature):
    async def endpoint(scope, receive, respond):
        scope["result"] = signature.delay()

    scope = {"type": "http", "headers": [(b"x-request-id", b"a" * 32)]}
    asyncio.run(CorrelationIdMiddleware(endpoint)(scope, None, None))
    return scope["result"]


def main():
    return {**scenario.run(app, send=send), "ids": common.notes()}
