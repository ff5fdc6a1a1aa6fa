"""`steps_project` on each kind of broker, with live workers."""

import json
import shutil

import pytest
from tests import services
from tests.shim.steps import steps_project
from tests.waiting import wait_for

PROJECT = """
import steps_project
app = steps_project.make_app({settings!r})
steps_project.connect_notes()
"""


class Deployment:
    def __init__(self, program, settings):
        self.program = program
        self.app = steps_project.make_app(settings)
        self.tasks = self.app.tasks
        shutil.copy(steps_project.__file__, program.folder)
        program.write(PROJECT.format(settings=settings))
        del program.environment["CELERY_BROKER_URL"], program.environment["CELERY_RESULT_BACKEND"]
        program.environment["STEPS_FOLDER"] = str(program.folder)

    def start(self, pool="prefork", **environment):
        return self.program.ready_worker("-P", pool, "-c", "2", **environment)

    def notes(self, *start):
        """The rest of each note that starts with these words."""
        size = len(start)
        found = map(json.loads, self.program.lines("notes"))
        return [words[size:] for words in found if words[:size] == list(map(str, start))]

    def wait_until_waiting(self, result, kind="wait"):
        def is_waiting():
            waiting = self.app.engine.result(result.id).steps.waiting
            return any(step.kind == kind for step in waiting) and not self._is_running(result)

        wait_for(is_waiting, f"a suspension of {result.id}")

    def _is_running(self, result):
        return self.app.engine.transport.get([result.id])[0].state == "RUNNING"


def settings_for(request, broker, folder):
    sqlite = f"sqlite:///{folder}/jobs.db"
    kind, _, variant = broker.partition("+")
    if kind == "cluster":
        request.getfixturevalue("require_server")("redis-server")
        cluster = services.RedisCluster(replicas=0, node_timeout=60).__enter__()
        request.addfinalizer(lambda: cluster.__exit__(None, None, None))
        url = f"rediscluster://127.0.0.1:{cluster.nodes[0].port}"
    else:
        url = sqlite if kind == "sqlite" else request.getfixturevalue(f"{kind}_url")
    settings = {"broker_url": url, "result_backend": url}
    if kind == "rabbitmq":
        settings["result_backend"] = request.getfixturevalue("redis_url")
        if variant != "alone":
            settings["broker_transport_options"] = {"state": sqlite}
    if variant == "messages":
        settings["taskmq_wire"] = "celery"
    if variant == "prefix":
        settings["broker_transport_options"] = {"global_keyprefix": "shop:"}
    if variant == "pickle":
        settings |= {"task_serializer": "pickle", "accept_content": ["pickle", "json"]}
    return settings


@pytest.fixture
def deploy(request, program):
    def deploy(broker, **settings):
        deployment = Deployment(program, settings_for(request, broker, program.folder) | settings)
        request.addfinalizer(deployment.app.close)
        request.addfinalizer(program.close)
        return deployment

    return deploy
