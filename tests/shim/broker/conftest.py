"""A Celery project on a real broker, with workers as processes and the producer in the test."""

import os
import time
import uuid
from contextlib import ExitStack

import pytest
from kombu import Exchange, Queue
from kombu.common import Broadcast
from starlette.testclient import TestClient
from tests import services
from tests.shim.broker.dashboard import Dashboard

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq.web import create_app

PROJECT = """
import os, pathlib, signal, time
from celery import Celery
from celery.exceptions import Reject
from kombu import Exchange, Queue
from kombu.common import Broadcast

app = Celery("proj")
app.conf.update({settings})

@app.task(name="note")
def note(text):
    with open("notes", "a") as file:
        print(text, file=file)
    return text

@app.task(name="block")
def block(text):
    note(text)
    while not pathlib.Path("go").exists():
        time.sleep(0.02)
    note(text + " done")

@app.task(name="crash")
def crash():
    note("crash")
    os.kill(os.getpid(), signal.SIGKILL)

@app.task(name="reject", acks_late=True)
def reject():
    raise Reject(requeue=False)

@app.task(name="requeue", acks_late=True)
def requeue(runs):
    note("requeue")
    if len(pathlib.Path("notes").read_text().splitlines()) < runs:
        raise Reject(requeue=True)

@app.task(name="fail", acks_late=True, acks_on_failure_or_timeout=False)
def fail():
    raise ValueError

@app.task(name="retry", bind=True)
def retry(self, countdown):
    note("try " + str(self.request.retries))
    if self.request.retries < 2:
        raise self.retry(countdown=countdown)
"""


class Deployment:
    def __init__(self, program, url, options):
        self.program, self.url, self.options = program, url, options
        self.app = None
        program.environment = {**os.environ, "PYTHONUNBUFFERED": "1"}
        self.configure()

    def configure(self, settings="", code="", **options):
        """``settings`` are keyword arguments as source text, ``options`` transport options."""
        options = {**self.options, **options}
        settings = f"broker_url={self.url!r}, broker_transport_options={options!r}, {settings}"
        self.program.write(PROJECT.format(settings=settings) + code)
        self.close()
        self.app = Celery("proj", set_as_current=False)
        names = {"Broadcast": Broadcast, "Exchange": Exchange, "Queue": Queue}
        self.app.conf.update(eval(f"dict({settings})", names))  # noqa: S307  # our own text

    @property
    def transport(self):
        return engine_for(self.app).transport

    @property
    def dead_letters(self):
        return engine_for(self.app).dead_letters

    def send(self, task, *args, **options):
        return self.app.send_task(task, args, **options).id

    def worker(self, *options):
        quiet = "--without-mingle", "--without-gossip", "-n", uuid.uuid4().hex
        return self.program.ready_worker("-c", "1", *quiet, *options)

    def notes(self, count=0):
        """What the tasks have written, once there are ``count`` lines."""
        return self.program.lines("notes", count)

    def unblock(self):
        self.program.touch("go")

    def depth(self, queue="celery"):
        time.sleep(0.02)  # it is polled, and the broker shares the CPU
        with self.transport.queues.admin.driver() as driver:
            return driver.depth(queue)

    def close(self):
        if self.app is not None:
            self.app.close()


@pytest.fixture
def deploy(program):
    made = []

    def make(url, **options):
        made.append(Deployment(program, url, options))
        return made[-1]

    yield make
    program.close()
    for deployment in made:
        deployment.close()


@pytest.fixture
def rabbit(rabbitmq_url, deploy):
    return deploy(rabbitmq_url, confirm_publish=True)


@pytest.fixture
def proxy(start_service, rabbitmq_server):
    return start_service(services.Proxy, rabbitmq_server)


@pytest.fixture
def sqs(program, moto, deploy, monkeypatch):
    for name, value in moto.client_environment.items():
        monkeypatch.setenv(name, value)
    program.preload = "celery sqs"
    timing = {"wait_time_seconds": 1, "polling_interval": 0.05, "visibility_timeout": 3}
    prefix = f"{uuid.uuid4().hex}-"
    return deploy(moto.url, queue_name_prefix=prefix, **timing, **moto.transport_options)


@pytest.fixture
def files(deploy, tmp_path):
    box = tmp_path / "box"
    box.mkdir()
    folders = dict.fromkeys(("data_folder_in", "data_folder_out", "control_folder"), str(box))
    return deploy("filesystem://", polling_interval=0.05, **folders)


@pytest.fixture
def sql(deploy, tmp_path):
    return deploy(f"sqla+sqlite:///{tmp_path}/broker.db", lease=1.5)


@pytest.fixture
def with_lua(deploy, redis_url):
    return deploy(redis_url)


@pytest.fixture
def sqlite(deploy, tmp_path):
    return deploy(f"sqlite:///{tmp_path}/jobs.db")


@pytest.fixture
def no_lua_server(start_service):
    return start_service(services.Redis, users=["user default on nopass ~* &* +@all -@scripting"])


@pytest.fixture
def no_lua(no_lua_server, deploy):
    return deploy(no_lua_server.url)


@pytest.fixture(params=["rabbit", "sqs", "files", "sql", "no_lua"])
def site(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def watch(deploy):
    def opened(site, **options):
        client = TestClient(
            create_app(site.app, **options), "http://localhost", client=("127.0.0.1", 1)
        )
        return Dashboard(stack.enter_context(client))

    with ExitStack() as stack:
        yield opened


@pytest.fixture(params=["ours", "real"])
def start_worker(request):
    path = (
        {"PYTHONPATH": str(request.getfixturevalue("real_celery"))}
        if "real" in request.param
        else {}
    )

    def start(site, *options):
        quiet = "--without-mingle", "--without-gossip", "-n", "w@test", "-c", "2"
        return site.program.ready_worker(*quiet, *options, **path)

    return start
