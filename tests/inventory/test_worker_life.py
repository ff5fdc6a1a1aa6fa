"""A worker makes the calls that Celery 5.6.3 makes: in its order, threads and context, and with its
attributes. Both run live, with the same program."""

import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.inventory.deployment import HERE, ON_CELERY
from tests.inventory.life.comparison import CALLBACKS, differences
from tests.real_celery import CELERY_5_6, celery_folder
from tests.waiting import wait_for

pytestmark = pytest.mark.skipif(ON_CELERY, reason="it runs both sides itself")

CODE = """
if "worker" in sys.argv:
    import recorder

    record = recorder.install(app, note)

    @app.task(name="last")
    def last():
        note("last")
        wait_at("finish")
        record("last task")
"""
MESSAGES = """
import kombu
app.send_task("watched")
app.send_task("watched", expires=-1)
app.send_task("unknown")
with app.producer_or_acquire() as producer:
    producer.publish({}, routing_key="own", declare=[kombu.Queue("own")])
app.control.broadcast("look")
"""
KNOWN = {
    "prefork": {},
    "threads": {},
    "solo": {
        "added: worker_process_shutdown": "the counterpart of worker_process_init, as in 5.7",
        "thread: Request.on_accepted": "it stays beside its task, which the hub does not wait for",
        "thread: Request.on_failure": "likewise",
    },
    "gevent": {
        "thread: own message": "the engine has the main greenlet, and green pools have no hub",
    },
}
"""Each remaining difference, with its reason."""


def record_life(project, pool):
    def has_called(*names):
        return {call["name"] for call in project.notes("call")} >= set(names)

    shutil.copy(HERE / "life" / "recorder.py", project.folder)
    worker = project.worker("-P", pool)
    # Celery subscribes to commands in its loop, which has turned once a ping is answered.
    wait_for(lambda: project.client("app.control.ping(timeout=1, limit=1)"), "a pong")
    project.client(MESSAGES)
    wait_for(lambda: has_called(*CALLBACKS), "all callbacks")
    project.client("app.send_task('last').id")
    project.notes("last", 1)
    worker.send(signal.SIGTERM)
    last_step = "worker_shutting_down" if pool == "solo" else "after_pool.stop"
    try:
        wait_for(lambda: has_called(last_step), f"{last_step}, while the task runs")
    finally:
        project.open_gate("finish")
    assert worker.exit_code() == 0
    return project.notes("call")


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
@pytest.mark.parametrize("pool", KNOWN)
def test_a_worker_lives_as_celerys_does(deploy, request, pool, broker):
    celerys, ours = deploy(), deploy()
    celerys.environment["PYTHONPATH"] += f"{os.pathsep}{celery_folder(CELERY_5_6)}"
    ours.environment.pop("TASKMQ_REPLACES")
    for number, project in enumerate((celerys, ours)):
        url = project.redis_url
        if broker == "rabbitmq":
            server, name = request.getfixturevalue("rabbitmq_server"), f"life-{pool}-{number}"
            url = server.create_vhost(name)
            request.addfinalizer(lambda server=server, name=name: server.delete_vhost(name))
        project.write(CODE, broker_url=url)
    with ThreadPoolExecutor() as threads:
        recordings = threads.map(record_life, (celerys, ours), (pool, pool))
        assert sorted(differences(*recordings)) == sorted(KNOWN[pool])
