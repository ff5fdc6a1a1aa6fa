"""Handlers of task signals are called as on Celery 5.7, or are marked."""

import pytest
from tests.migrate.converted import convert, outcome

HANDLERS = """from celery import signals

out = []


@signals.task_postrun.connect
def after(task, state, **kwargs):
    out.append(f"postrun {task.name} {state}")


@signals.task_prerun.connect(sender=e)
def before(task_id, task, *args, **kwargs):
    out.append(f"prerun {kwargs['args']} {task.request.id == task_id}")
    raise RuntimeError("only logged")


@signals.before_task_publish.connect(sender="bad")
def publish(sender, headers, **_):
    out.append(f"publish {headers['task']}")


@signals.task_success.connect
def succeeded(result, **_):
    out.append(f"success {result}")


@signals.task_retry.connect(weak=False)
def retried(request, **_):
    out.append(f"retry {request.task}")


def failed(sender, exception, einfo, **_):
    out.append(f"failure {exception!r}")


signals.task_failure.connect(failed)
e.delay(1)
bad.delay()
"""


def test_handlers_are_called_in_celerys_order():
    assert outcome(HANDLERS) == [
        "prerun [1] True",
        "success [1]",
        "postrun e SUCCESS",
        "publish bad",
        "publish bad",
        "retry bad",
        "postrun bad RETRY",
        "failure KeyError('k')",
        "postrun bad FAILURE",
    ]


@pytest.mark.parametrize(
    "handler",
    [
        "@task_failure.connect\ndef h(einfo, **_): print(einfo.internal)",
        "@task_failure.connect\ndef h(**kwargs): print(kwargs.get('sender').backend)",
        "@task_failure.connect\ndef h(sender, **_): print(sender.request.chain)",
    ],
)
def test_other_handlers_are_marked(handler):
    text = convert(f"from celery.signals import task_failure\n{handler}")
    assert "TODO(taskmq-migrate TMQ181)" in text
    assert text.endswith(f"{handler[handler.find('task_failure') :]}\n")


def test_a_handler_may_log_its_arguments():
    code = """from celery.signals import task_failure
from taskmq.compat import ConvertedApp
app = ConvertedApp(task_always_eager=True)
@app.task(retry=Retry(max_attempts=2))
def broken(number):
    raise KeyError("k")
out = []
def describe(einfo, **rest):
    request = rest["sender"].request
    return [request.retries, request.args, einfo.type, str(einfo).splitlines()[-1]]
@task_failure.connect
def failed(**kwargs):
    print(f"failed: {kwargs}")
    out.extend(describe(kwargs["einfo"], sender=kwargs["sender"]))
broken.delay(7)"""
    assert outcome(code) == [1, [7], KeyError, "KeyError: 'k'"]
