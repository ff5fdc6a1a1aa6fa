"""The texts in Celery's events: parsed or scanned, so that their secrets are masked."""

import json
from contextlib import closing

import pytest

from taskmq import App, Config
from taskmq.base.clock import SystemClock
from taskmq.web.job_data import JobData
from taskmq.web.monitor.state import ClusterState
from taskmq_celery.wire.monitoring.messages import read_event
from taskmq_celery.wire.monitoring.reprs import failure_of, payload_of


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("(1, -2.5, 'a\\n', None)", [1, -2.5, "a\n", None]),
        ("{'a': [True, {'b': ()}]}", {"a": [True, {"b": []}]}),
        ("[datetime.date(2030, 1, 2), Decimal('1.5')]", ["datetime.date(2030, 1, 2)", "1.5"]),
    ],
)
def test_a_literal_becomes_json(text, value):
    assert json.loads(payload_of(text).data) == value


@pytest.mark.parametrize(
    "text", ["(1, ...)", "{'a': {...}}", "<User 1>", "print(1)", "'\\d'", "1e999", "[" * 3000, "\0"]
)
def test_anything_else_stays_text(text):
    assert (payload_of(text).codec, json.loads(payload_of(text).data)) == ("text", text)


@pytest.mark.parametrize(
    ("text", "kind", "message"),
    [
        ("ValueError('no (really)')", "ValueError", "no (really)"),
        ("OSError(5, 'io')", "OSError", "5, 'io'"),
        ("<Odd \ud800>", "Exception", "<Odd \\ud800>"),
    ],
)
def test_an_exception_is_split_into_type_and_message(text, kind, message):
    failure = failure_of(text, "")
    assert (failure.type, failure.message) == (kind, message)


def shown(redact, *events):
    state = ClusterState(SystemClock())
    for event in events:
        state.add_job_event(read_event({"uuid": "a", "hostname": "w", **event}))
    (job,) = state.get(["a"])
    with closing(App(Config(transport="memory://"))) as app:
        app.task(name="t")(lambda user=None, **others: None)
        data = JobData(app._runtime, redact)
        parts = data.row(job), data.arguments(job), data.result(job)
        return str((*parts, data.redaction(job).with_errors().failure))


RECEIVED = {"type": "task-received", "name": "t", "args": "()"}
ENDS = [
    {"type": "task-failed", "exception": "E('s3cret')", "traceback": "E: s3cret"},
    {"type": "task-succeeded", "result": "'s3cret'"},
    {"type": "task-succeeded", "result": "<Session s3cret>"},
]


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize("kwargs", ["{'pin': 's3cret'}", "{'pin': 's3cret', ...}", None])
def test_a_secret_is_hidden_whether_or_not_the_arguments_are_readable(kwargs, end):
    events = [end] if kwargs is None else [{**RECEIVED, "kwargs": kwargs}, end]
    assert "s3cret" in shown(None, *events)
    assert "s3cret" not in shown(
        lambda _, field, value: {} if field == "kwargs" else value, *events
    )


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize(
    "kwargs",
    [
        "{'user': 'ada', 'token': 's3cret'}",
        "{'user': 'ada', 'token': 's3cret', ...}",
        "{'user': <User ada>, 'auth': {'api_key': ('a, b', 's3cret')}, 'n': 1}",
        "{'user': Login(name='ada', password='s3cret')}",
        "{'user': 'ada', 'password': 's3cret",
    ],
)
def test_a_secret_name_masks_its_value_and_nothing_else(kwargs, end):
    text = shown(None, {**RECEIVED, "kwargs": kwargs}, end)
    assert "s3cret" not in text
    assert "ada" in text
    assert "hidden" not in text.lower()
