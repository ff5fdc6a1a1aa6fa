"""A job's secrets are not in its worker's logs, events and spans."""

import io
import json
import logging
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import PurePath

import pytest
from msgspec import msgpack
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from tests.launcher import run_command
from uvicorn.logging import AccessFormatter

from taskmq import App, Config, batch, current_task, logs
from taskmq.admin.masking import secrets
from taskmq.admin.masking.redaction import UNDECODABLE, Redaction
from taskmq.errors import RemoteError, SoftTimeLimit, TransportUnavailable
from taskmq.events import JsonLinesSink
from taskmq.otel import OtelEventSink
from taskmq.transport.documents import job_logs
from taskmq.worker import Worker
from taskmq.workflow import Workflow

PIN, URL = "plum-7731", "redis://:plum%2F8@db"
log = logging.getLogger("shop")


def pay(user, pin, url):
    log.warning("paying %s with %s", user, pin, extra={"server": url})
    current_task().log.warning("paying", token=pin[:4], amount=7)
    try:
        raise OSError(url)
    except OSError as error:
        log.exception("no server")
        raise ValueError(f"{user} has no {pin}") from error


class Binary:
    name, is_json = "binary", False
    encode, decode = staticmethod(msgpack.encode), staticmethod(msgpack.decode)


def app_with(pool="solo", **options):
    return App(Config(transport="memory://", pool=pool, secret_names=("pin",), **options))


@pytest.mark.parametrize("how", ["json", "typed", "binary", "offloaded", "workflow"])
def test_no_output_has_a_secret(how, caplog, tmp_path):
    options = {
        "typed": {"serializer": "typed"},
        "offloaded": {"payload_store": f"file://{tmp_path}", "offload_above": 10},
    }
    events, spans, provider = io.StringIO(), io.StringIO(), TracerProvider(shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(ConsoleSpanExporter(out=spans)))
    with app_with(job_logs=True, **options.get(how, {})) as app:
        app.add_sink(JsonLinesSink(events))
        app.add_sink(OtelEventSink(provider.get_tracer("shop")))
        logs.log_jobs(app._runtime.emitter)
        app.add_codec(Binary())
        task = app.task(name="pay", codec="binary" if how == "binary" else None)(pay)
        if how == "workflow":
            flow = Workflow("flow")
            flow.add(task, "ada", flow.add(app.task(name="pin")(lambda: PIN)), URL)
            flow.submit()
        else:
            task.submit("ada", PIN, URL, key=f"pay-{PIN}")
        Worker(app).run_until_idle()
        (letter,) = app.dead_letters.list()
        stored = str(job_logs.load(app.transport, letter.id).lines)
    assert letter.failure.message == f"ada has no {PIN}"
    formats = (logs.JsonFormatter().format, logs.PrettyFormatter().format, vars)
    lines = [str(list(map(each, caplog.records))) for each in formats]
    for text in (events.getvalue(), spans.getvalue(), caplog.text, *lines):
        assert "ada has no ***" in text
        assert "plum" not in text
    assert "paying ada with ***" in stored
    assert "token=***  amount=7" in stored


def test_a_batch_masks_the_secrets_of_all_its_jobs(caplog):
    with app_with() as app:

        @app.task(name="pay")
        @batch(size=2)
        def pay_all(items):
            raise ValueError([item["pin"] for item in items])

        pay_all.delay({"pin": "plum1"}), pay_all.delay({"pin": "plum2"})
        Worker(app).run_until_idle()
    assert "['***', '***']" in caplog.text


def test_a_record_without_secrets_is_unchanged(caplog):
    error = OSError("late")
    with app_with(eager=True) as app:
        app.task(name="pay")(lambda pin: log.error("%d", 7, exc_info=error)).delay(PIN)
    (record,) = caplog.records
    assert (record.msg, record.args, record.exc_info[1]) == ("%d", (7,), error)


def record_of(write, caplog):
    """The record that ``write(error)`` logs while its job handles an error with a secret cause."""
    with app_with(eager=True) as app:

        @app.task(name="pay")
        def task(pin):
            try:
                raise ValueError("refused") from OSError(pin)
            except ValueError as error:
                write(error)

        task.delay(PIN).get()
    (record,) = caplog.records
    return record


def test_djangos_status_line_is_masked_only_in_its_error_and_fields(caplog):
    line = "Task id=%s path=%s state=%s", "1", "pay", "FAILED"
    write = logging.getLogger("django.tasks").error
    record = record_of(lambda error: write(*line, exc_info=error, extra={"note": PIN}), caplog)
    assert (record.msg, *record.args) == line
    assert record.note == "***"
    assert PIN not in caplog.text


@pytest.mark.parametrize("form", [bool, lambda error: error, lambda _: sys.exc_info()])
def test_a_structured_record_keeps_all_but_its_secrets(form, caplog):
    rest = {"amount": Decimal("1.50"), 7: (1, 2)}
    fields = record_of(lambda e: log.error({"exc_info": form(e), "pin": PIN, **rest}), caplog).msg
    assert "OSError: ***" in logging.Formatter().formatException(fields.pop("exc_info"))
    assert fields == {"pin": "***", **rest}


def test_an_exception_in_extra_is_masked(caplog):
    error = record_of(lambda e: log.error("no", extra={"error": e}), caplog).error
    assert (str(error), str(error.__cause__)) == ("refused", "***")


@pytest.mark.parametrize("kind", [str, PurePath])
def test_the_template_and_its_arguments_stay_separate(kind, caplog):
    template, args = '%s - "%s %s HTTP/%s" %d', ("ada", "GET", kind(f"/{PIN}"), "1.1", 200)
    record = record_of(lambda _: log.error(template, *args), caplog)
    assert record.msg == template
    assert (
        AccessFormatter("%(request_line)s", use_colors=False).format(record) == "GET /*** HTTP/1.1"
    )


def test_a_secret_that_spans_arguments_is_masked(caplog):
    record = record_of(lambda _: log.error("%s-%s", *PIN.split("-")), caplog)
    assert (record.msg, record.args) == ("***", ())


@pytest.mark.parametrize("count", [1, 3])
def test_the_records_of_a_jobs_threads_are_masked(count, caplog):
    all_running = threading.Barrier(count, timeout=30)
    with App(Config(transport="memory://", pool="threads", concurrency=count)) as app:

        @app.task(name="call")
        def call(api_key):
            all_running.wait()
            with ThreadPoolExecutor() as pool:
                pool.submit(log.error, "key %s", api_key).result()
            all_running.wait()

        for n in range(3 * count):
            call.delay(f"plum{n}")
        Worker(app).run_until_idle()
    assert caplog.messages.count("key ***") == 3 * count


def refuse(pin):
    raise ValueError(f"wrong {pin}")


@pytest.mark.parametrize("how", ["run", "get", "aget", "batch", "lost"])
def test_the_error_of_another_job_is_real_in_code_and_masked_in_output(how, caplog):
    seen = []

    def report(failure):
        seen.append(failure.message)
        log.error("saw %s", failure.message)
        raise OSError(failure.message)

    def read(items):
        log.error("started")
        try:
            current_task().run("child", bad.call(PIN)) if how == "run" else failed.get()
        except RemoteError as error:
            report(error)

    async def aread(items):
        try:
            await failed.aget()
        except RemoteError as error:
            report(error)

    with app_with(pool="asyncio" if how == "aget" else "solo") as app:
        bad = app.task(name="bad")(refuse)
        failed = bad.delay(PIN)
        Worker(app).run_until_idle()
        if how == "lost":
            flow = Workflow("flow")
            flow.add(bad, PIN)
            flow.on_error(app.task(name="reader")(lambda lost: report(lost[0].failure)))
            flow.submit()
        else:
            body = batch(size=2)(read) if how == "batch" else aread if how == "aget" else read
            app.task(name="reader")(body).delay(1)
        Worker(app).run_until_idle()
        (failure,) = [each.failure for each in app.dead_letters.list() if each.task == "reader"]
    assert (seen, failure.message) == ([f"wrong {PIN}"], "wrong ***")
    assert "saw wrong ***" in caplog.messages
    assert PIN not in f"{failure} {caplog.text}"


def test_the_error_of_another_job_is_masked_whole_in_an_outage(caplog, monkeypatch):
    def unreachable(*args):
        raise TransportUnavailable("down")

    with app_with() as app:
        bad = app.task(name="bad")(refuse)

        @app.task(name="reader")
        def reader():
            try:
                current_task().run("child", bad.call(PIN))
            except RemoteError as error:
                with monkeypatch.context() as patch:
                    patch.setattr(app.transport, "get", unreachable)
                    log.error("saw %s", error.message)
            return 1

        job = reader.delay()
        Worker(app).run_until_idle()
        assert job.get() == 1
    assert "saw ***" in caplog.messages


@pytest.mark.parametrize("form", ["{:05}", "{:05}-a-shared-long-end", "a-shared-long-start-{:05}"])
def test_a_line_is_not_searched_for_each_of_many_secrets(form):
    searches = []

    class Line(str):
        def __contains__(self, part):
            searches.append(part)
            return super().__contains__(part)

    many = secrets.Secrets(map(form.format, range(2000)))
    assert many.mask(Line(f"to {form.format(1234)}, {form.format(7)}")) == "to ***, ***"
    assert len(searches) < 10


def test_a_stored_error_is_hidden_if_its_secrets_have_a_custom_codec():
    with app_with() as app, app_with() as without_codec:
        app.add_codec(Binary())
        without_codec.task(name="bad")(refuse)
        job = app.task(name="bad", codec="binary")(refuse).delay(PIN)
        Worker(app).run_until_idle()
        shown = [
            Redaction(each._runtime, None, job.record).record() for each in (app, without_codec)
        ]
    assert [each.failure.message for each in shown] == [UNDECODABLE] * 2
    assert PIN not in str(shown)


def test_a_url_is_masked_in_a_record_from_outside_jobs():
    record = logging.makeLogRecord({"msg": URL})
    assert json.loads(logs.JsonFormatter().format(record))["msg"] == "redis://:***@db"
    assert (
        logs.PrettyFormatter()
        .format(logging.makeLogRecord({"msg": URL, "name": "a"}))
        .endswith("***@db")
    )


@pytest.mark.parametrize(
    ("hook", "warning"), [("builtins:len", "raised TypeError"), ("absent:hook", "cannot import")]
)
def test_a_hook_that_cannot_work_hides_the_log_and_the_job_succeeds(hook, warning, caplog):
    with app_with(eager=True, redact=hook) as app:
        assert app.task(name="pay")(lambda code: log.error(code) or 1).delay(PIN).get() == 1
    assert warning in caplog.text
    assert PIN not in caplog.text


def test_a_time_limit_during_masking_reaches_the_task():
    class Slow:
        def __repr__(self):
            raise SoftTimeLimit("over")

    with app_with() as app:
        job = app.task(name="pay")(lambda: current_task().log.error("a", value=Slow())).delay()
        Worker(app).run_until_idle()
        assert job.record.failure.type.endswith("SoftTimeLimit")


CELERY = """
import sys
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider, export
from celery import Celery
from celery.contrib.testing.worker import start_worker
from taskmq.otel import OtelEventSink

provider = TracerProvider()
provider.add_span_processor(export.SimpleSpanProcessor(export.ConsoleSpanExporter()))
trace.set_tracer_provider(provider)
app = Celery(broker="memory://", backend="cache+memory://")
app.engine.add_sink(OtelEventSink())

@app.task
def pay(password):
    raise ValueError(f"wrong {password}")

@app.task
def look_up():
    return sys.argv[1]

pay.apply([sys.argv[1]])
with start_worker(app, perform_ping_check=False):
    for call in (pay.s(sys.argv[1]), look_up.s() | pay.s()):
        call.delay().get(60, propagate=False, interval=0.05)
"""


def test_the_spans_of_a_celery_app_are_masked(tmp_path):
    command = [sys.executable, "-c", CELERY, PIN]
    spans = run_command(command, cwd=tmp_path, timeout=120, check=True, preload="taskmq").stdout
    assert spans.count('"description": "wrong ***"') == 3
    assert PIN not in spans
