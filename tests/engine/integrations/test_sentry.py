"""What reaches Sentry from producers and workers. Sentry patches its process, so each is a new one.

To test another release of the SDK, put it first on PYTHONPATH.
"""

import json
import os
import sys

import pytest
from tests.launcher import run_command

from taskmq import App, Config

MONITORING = """
import json, logging, os, sys
import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

# Importing every installed framework would take seconds.
automatic = sentry_sdk.integrations._AUTO_ENABLING_INTEGRATIONS
automatic[:] = [each for each in automatic if "celery" in each and "celery" in sys.modules]

class Recorder(sentry_sdk.Transport):
    '''Holds events until it is flushed, as the real transport's thread may.'''
    held = []

    def capture_envelope(self, envelope):
        self.held += [(os.getpid(), each.type, each.payload.json) for each in envelope.items]

    def flush(self, *args, **kwargs):
        with open("sent", "a") as file:
            for pid, *item in self.held:
                if pid == os.getpid():
                    file.write(json.dumps(item, default=str) + "\\n")
                    file.flush()
        self.held.clear()

def init(arguments=False, integrations=(), **options):
    if sentry_sdk.VERSION.startswith("2."):
        options["send_default_pii"] = arguments
    else:
        options["data_collection"] = {"queues": arguments}
    sentry_sdk.init(
        "http://key@127.0.0.1/1", transport=Recorder, traces_sample_rate=1.0,
        integrations=[LoggingIntegration(event_level=logging.ERROR), *integrations], **options,
    )

def redact(task, field, value):
    return {**value, "card": "***"} if field == "kwargs" else value

def broken(task, field, value):
    raise RuntimeError(value)
"""
SHOP = """
import logging, os
from taskmq import App, Config, Retry, current_task
from taskmq.errors import RejectJob
from taskmq.hooks import WorkerHook

app = App(Config(transport="sqlite:///jobs.db"))
AGAIN = Retry(max_attempts=2, base=0.0, jitter=False)

@app.task(name="charge", retry=AGAIN)
def charge(order, card=""):
    import sentry_sdk
    sentry_sdk.set_tag(f"order.{order}", "seen")
    logging.getLogger("shop").warning("charging %s", card)
    raise ValueError(f"order {order} {card}".strip())

@app.task(name="fetch")
def fetch():
    raise OSError("fetch")

@app.task(name="quiet", retry=AGAIN, throws=(KeyError,))
def quiet(how):
    if how == "expected":
        raise KeyError(how)
    if how == "rejected":
        raise RejectJob("no", error=ValueError(how))
    if current_task().attempt == 1:
        raise current_task().retry(delay=0) if how == "retry" else ValueError(how)

@app.task(name="die", max_deliveries=1)
def die():
    os._exit(3)
"""
INIT = "import monitoring\nmonitoring.init()\n"
ALL_JOBS = """
charge.delay(1), charge.delay(2), fetch.delay()
for how in ("expected", "rejected", "retry", "recovers"):
    quiet.delay(how)
"""
IN_CHILD = """
class Start(WorkerHook):
    def on_child_start(self, app):
        import monitoring
        monitoring.init()
app.add_hook(Start())
"""


def sent(folder, program, client, *options, **environ):
    """The items that Sentry gets from a client and a worker, as pairs of type and content."""
    (folder / "monitoring.py").write_text(MONITORING)
    (folder / "shop.py").write_text(program)
    (folder / "sent").touch()
    worker = ["-m", "taskmq", "-A", "shop", "worker", "--until-idle", *options]
    for words in (["-c", f"from shop import *\n{client}"], worker):
        done = run_command(
            [sys.executable, *words],
            cwd=folder,
            env=os.environ | environ,
            timeout=120,
            preload="taskmq",
        )
        assert done.returncode == 0, done.stderr
    return [json.loads(line) for line in (folder / "sent").read_text().splitlines()]


def errors(items):
    events = [content for kind, content in items if kind == "event"]
    return sorted(events, key=message)


def message(event):
    return event["exception"]["values"][-1]["value"]


def root_spans(items):
    """The name, trace and status of each root span, in either format of the SDK."""
    for kind, content in items:
        if kind == "transaction":
            trace = content["contexts"]["trace"]
            yield content["transaction"], trace["trace_id"], trace.get("status")
        elif kind == "span":
            roots = [each for each in content["items"] if each["is_segment"]]
            yield from ((each["name"], each["trace_id"], each["status"]) for each in roots)


@pytest.mark.extended_cases("spawn")
@pytest.mark.parametrize(
    ("program", "options"),
    [
        (INIT + SHOP, "--pool threads"),
        (SHOP.replace("def fetch", "async def fetch") + INIT, "--pool asyncio"),
        (SHOP + INIT, "--pool solo"),
        (SHOP + INIT, "--pool processes -c 1 --start-method fork --max-jobs-per-child 3"),
        (SHOP + IN_CHILD, "--pool processes -c 1 --start-method spawn"),
    ],
    ids=["threads", "asyncio", "solo", "fork", "spawn"],
)
def test_each_final_failure_is_reported_once_with_its_job(tmp_path, program, options):
    events = errors(sent(tmp_path, program, ALL_JOBS, *options.split()))
    assert [message(each) for each in events] == ["fetch", "order 1", "order 2", "rejected"]
    event = events[2]
    job = event["contexts"]["job"]
    assert (job["task"], job["queue"], job["attempt"]) == ("charge", "default", 2)
    assert "args" not in job
    assert event["tags"] == {"order.2": "seen", "taskmq.task": "charge", "taskmq.job_id": job["id"]}
    error = event["exception"]["values"][-1]
    assert error["mechanism"]["handled"] is False
    assert error["stacktrace"]["frames"][-1]["vars"]["order"] == "2"


def test_a_job_continues_the_trace_of_its_producer(tmp_path):
    client = """
import sentry_sdk
with getattr(sentry_sdk, "start_transaction", sentry_sdk.start_span)(name="checkout"):
    charge.delay(1), quiet.delay("retry")
"""
    items = sent(tmp_path, SHOP + INIT, client)
    spans = sorted(root_spans(items))
    assert [(name, status == "ok") for name, _, status in spans if name != "checkout"] == [
        *[("charge", False)] * 2,
        *[("quiet", True)] * 2,
    ]
    (trace,) = {trace for _, trace, _ in spans}
    assert "checkout" in [name for name, _, _ in spans]
    assert [each["contexts"]["trace"]["trace_id"] for each in errors(items)] == [trace]


def test_a_job_whose_process_dies_is_reported_by_the_worker(tmp_path):
    items = sent(tmp_path, SHOP + INIT, "die.delay()", "--pool", "processes", "-c", "1")
    (event,) = errors(each for each in items if each[1].get("logger") != "taskmq.pools")
    assert event["fingerprint"] == ["taskmq", "WorkerLost", "die"]


SECRETS = """
import monitoring, sentry_sdk
def tag(event, hint):
    return {**event, "release": "checked"}
monitoring.init(arguments=True, attach_stacktrace=True, before_send=tag,
                **({"enable_logs": True} if sentry_sdk.VERSION < "3" else {}))

@app.task(name="pay")
def pay(user, iban, url):
    import sentry_sdk.logger
    raw = current_task().delivery.envelope
    sentry_sdk.set_tag("account", iban), sentry_sdk.set_context("bank", {"at": url})
    sentry_sdk.add_breadcrumb(message=iban), sentry_sdk.capture_message(iban)
    sentry_sdk.logger.info("paying {account}", account=iban)
    with sentry_sdk.start_span(name=f"GET {url}"):
        logging.getLogger("shop").error("paying %s", iban)
    raise ValueError(f"{user} {iban} {url}")
"""


def test_nothing_that_is_sent_has_a_secret(tmp_path):
    client = "pay.delay('ada', 'plum-ü1', 'redis://:plum%2F2@db')"
    items = sent(tmp_path, SHOP + SECRETS, client, TASKMQ_SECRET_NAMES="iban")  # noqa: S106 - a name
    assert "plum" not in json.dumps(items)
    assert "GET redis://:***@db" in json.dumps(items)
    assert "log" in dict(items)
    (event,) = errors(each for each in items if "exception" in each[1])
    assert (message(event), event["release"]) == ("ada *** redis://:***@db", "checked")
    assert event["contexts"]["job"]["args"] == ["ada", "***", "redis://:***@db"]
    assert event["exception"]["values"][-1]["stacktrace"]["frames"][-1]["vars"]["user"] == "'ada'"


ENDINGS = """
import asyncio, sentry_sdk, shutil, time
from taskmq import batch
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Reservation

app = App(Config(transport=os.environ["STORE"], park_ttl=0.001, offload_above=1000,
                 payload_store=f"file://{os.getcwd()}/payloads"))
plain = app.task(name="plain", max_deliveries=1)(lambda text="": asyncio.sleep(0))
die = app.task(name="die", max_deliveries=1)(lambda: os._exit(3))
die_once = app.task(name="die_once", redeliver_on_crash=False)(lambda: os._exit(3))
hang = app.task(name="hang")(lambda: time.sleep(60))

@app.task(name="shared")
@batch(size=3)
def shared(items):
    tokens = [item["token"] for item in items]
    sentry_sdk.add_breadcrumb(message=str(tokens))
    try:
        raise OSError("no")
    except OSError as error:
        return [OSError("first"), error, error][:len(items)]

def submit():
    plain.delay()
    app.transport.reserve(Reservation(queues={"default": 1}, worker="gone", lease=0.001, limit=1))
    App(app.config).task(name="unknown")(lambda: None).delay()
    app.transport.enqueue([Sealed(app._runtime.seal(plain.call(), time.time()).envelope, b"{")])
    plain.delay("x" * 2000), shutil.rmtree("payloads"), os.mkdir("payloads")
    plain.delay(), plain.submit(expires=0.001)
    for number in range(3):
        shared.delay({"token": f"plum{number}"})
"""


@pytest.mark.pairs("store", "pool")
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
@pytest.mark.parametrize("pool", ["threads", "processes", "asyncio"])
def test_every_dead_letter_is_reported_once(tmp_path, request, store, pool):
    is_file = store == "sqlite"
    url = f"sqlite:///{tmp_path}/a.db" if is_file else request.getfixturevalue(f"{store}_url")
    kills = (
        ", die.delay(), die_once.delay(), app.submit(hang.call().options(hard_timeout=0.1))"
        if pool == "processes"
        else ""
    )
    program = SHOP + ENDINGS + INIT
    items = sent(tmp_path, program, f"submit(){kills}", "--pool", pool, "-c", "1", STORE=url)
    with App(Config(transport=url)) as app:
        letters = {job.id: job.dead_reason for job in app.dead_letters.list()}
    assert {"worker_lost", "malformed", "payload_missing", "unencodable_result"} <= {
        *letters.values()
    }
    events = errors(each for each in items if each[1].get("logger") != "taskmq.pools")
    assert sorted(each["tags"]["taskmq.job_id"] for each in events) == sorted(letters)
    assert not any(f"plum{number}" in json.dumps(items) for number in range(3))


def test_the_dead_letters_of_a_stream_are_reported_once(tmp_path, redis_url):
    program = f"""{SHOP}{INIT}
import redis
from taskmq.streams import Streams

@Streams(app, url="{redis_url}").subscribe("orders", group="g", field="n", max_deliveries=1)
def handle(number: int):
    os._exit(3 // number)
"""
    client = f"for n in 'x01': redis.from_url('{redis_url}').xadd('orders', dict(n=n))"
    items = sent(tmp_path, program, client, "--pool", "processes", "-c", "1")
    events = errors(each for each in items if each[1].get("logger") != "taskmq.pools")
    kinds = sorted(each["exception"]["values"][-1]["type"] for each in events)
    assert kinds == ["UndecodableEntry", "WorkerLost", "ZeroDivisionError"]


@pytest.mark.extended
def test_dead_letters_are_reported_when_the_store_refuses_reads_and_outcomes(tmp_path):
    program = f"""{SHOP}{INIT}
from taskmq.errors import TransportError
from taskmq.transport import Ack, Reservation

fine = app.task(name="fine", max_deliveries=1)(lambda: None)
store = type(app.transport)
exchange = store.exchange
def refuse(*_):
    raise TransportError("refused")
store.get = refuse
store.exchange = lambda self, ends, *rest: (
    refuse() if Ack in map(type, ends) else exchange(self, ends, *rest)
)
"""
    client = """fine.delay(), fine.delay()
app.transport.reserve(Reservation(queues={"default": 1}, worker="gone", lease=0.001, limit=1))"""
    reasons = [
        each["contexts"]["job"]["reason"] for each in errors(sent(tmp_path, program, client))
    ]
    assert reasons == ["settlement_refused", "worker_lost"]


@pytest.mark.extended_cases("-kwargs0", "monitoring:missing-*")
@pytest.mark.parametrize(
    ("hook", "kwargs"),
    [
        ("", {"card": "4111-secret"}),
        ("monitoring:redact", {"card": "***"}),
        ("monitoring:broken", "(hidden: the redaction hook failed)"),
        ("monitoring:missing", "(hidden: the redaction hook failed)"),
    ],
)
def test_the_redaction_hook_applies_to_the_whole_event(tmp_path, hook, kwargs):
    program = SHOP + "import monitoring\nmonitoring.init(arguments=True)\n"
    client = "charge.delay(1, card='4111-secret')"
    (event,) = errors(sent(tmp_path, program, client, TASKMQ_REDACT=hook))
    assert event["contexts"]["job"]["kwargs"] == kwargs
    assert ("4111-secret" in json.dumps(event)) == (not hook)


@pytest.mark.parametrize(
    ("options", "mechanism", "traces"),
    [
        ("auto_enabling_integrations=False", "logging", 0),
        ("disabled_integrations=[Taskmq()]", "logging", 0),
        ("auto_enabling_integrations=False, integrations=[Taskmq(False)]", "taskmq", 2),
    ],
)
def test_the_options_of_init_apply(tmp_path, options, mechanism, traces):
    setup = (
        "import monitoring\nfrom taskmq.integrations.sentry import TaskmqIntegration as Taskmq\n"
    )
    items = sent(
        tmp_path, f"{SHOP}{setup}monitoring.init({options})", "fetch.delay(), fetch.delay()"
    )
    assert {each["exception"]["values"][-1]["mechanism"]["type"] for each in errors(items)} == {
        mechanism
    }
    assert len({trace for _, trace, _ in root_spans(items)}) == traces


def test_an_unsupported_sdk_is_named_once_and_jobs_still_run(tmp_path):
    (tmp_path / "sentry_sdk.py").write_text("VERSION = '1.45.0'\n")
    program = (
        "import sentry_sdk, taskmq\napp = taskmq.App(taskmq.Config(eager=True))\n"
        "one = app.task(name='one')(lambda: 1)\nprint(one.delay().get() + one.delay().get())"
    )
    done = run_command([sys.executable, "-c", program], cwd=tmp_path, timeout=60, preload="taskmq")
    assert (done.stdout, done.stderr.count("needs sentry-sdk 2 or 3")) == ("2\n", 1)


def test_the_tasks_of_a_celery_app_are_reported_once(tmp_path):
    program = f"""
from celery import Celery
{INIT}
app = Celery("shop", broker="memory://", task_always_eager=True)

@app.task
def old():
    raise ValueError("celery")

@app.engine.task
def new():
    raise ValueError("native")

old.delay(), new.delay()
"""
    (tmp_path / "monitoring.py").write_text(MONITORING)
    run_command(
        [sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=60, preload="taskmq"
    )
    events = errors(json.loads(line) for line in (tmp_path / "sent").read_text().splitlines())
    found = [
        (message(each), each["exception"]["values"][-1]["mechanism"]["type"]) for each in events
    ]
    assert found == [("celery", "celery"), ("native", "celery")]


def test_scheduled_jobs_check_in(launcher):
    launcher.write(MONITORING)
    code = """
from proj import *
from taskmq import App, Config
from taskmq.integrations.sentry import TaskmqIntegration
from taskmq.schedule import cron, every
from taskmq.scheduler import SCHEDULE

init(integrations=[TaskmqIntegration(monitor_beat_tasks=True, exclude_beat_tasks=["own-.*"])])
app = App(Config(eager=True))
invert = app.task(name="t")(lambda n=1: 1 / n)
app.schedule(cron("t", "0 3 * * *", name="nightly"), every("t", seconds=5, name="often"))
for name, n in [("nightly", 1), ("row", 0), ("often", 1), ("own-1", 1)]:
    invert.call(n).options(headers={SCHEDULE: name}).submit()
invert.submit(1)
print(json.dumps([item for _, kind, item in Recorder.held if kind == "check_in"], default=str))
"""
    sent = launcher.ask(code)
    assert [f"{each['monitor_slug']} {each['status']}" for each in sent] == [
        "nightly in_progress",
        "nightly ok",
        "row in_progress",
        "row error",
    ]
    assert sent[0]["check_in_id"] == sent[1]["check_in_id"] != sent[2]["check_in_id"]
    assert sent[0]["monitor_config"]["schedule"] == {"type": "crontab", "value": "0 3 * * *"}
