"""``rediscluster://`` as the broker and the result backend, on real clusters."""

from __future__ import annotations

import os
import threading

import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from celery import Celery, chord, group
from celery.exceptions import ImproperlyConfigured
from celery.exceptions import TimeoutError as ResultTimeout
from celery.result import GroupResult

pytestmark = pytest.mark.integration

STORE_KEY = "{taskmq}:jobs"
TASKS = """
import os, time

@app.task
def total(numbers):
    return sum(numbers)

@app.task
def gated(x):
    logger.warning("waiting at the gate")
    while not os.path.exists("gate"):
        time.sleep(0.01)
    return x
"""


def url_of(*nodes):
    return "rediscluster://" + ",".join(f"127.0.0.1:{node.port}" for node in nodes)


@pytest.fixture(scope="module")
def stable(require_server):
    """A cluster that no test disturbs."""
    require_server("redis-server")
    with services.RedisCluster(replicas=0, node_timeout=60) as cluster:
        yield cluster


@pytest.fixture
def deploy(program):
    """Starts a worker, and returns it with a client app."""
    apps = []

    def deploy(broker, backend, *options, **settings):
        program.add_to_tasks(f"{TASKS}\napp.conf.update({settings!r})")
        program.environment |= {"CELERY_BROKER_URL": broker, "CELERY_RESULT_BACKEND": backend}
        apps.append(Celery("proj", broker=broker, backend=backend, set_as_current=False))
        apps[-1].conf.update(settings)
        return program.ready_worker("-c", "2", *options), apps[-1]

    yield deploy
    for app in apps:
        app.close()


def add(app, *args):
    return app.signature("proj.add", args)


def sum_of(app, parts):
    return chord(parts, app.signature("proj.total"), app=app)


def wait_for_replicas(cluster):
    def offset(node):
        return node.cli("INFO", "replication").partition("master_repl_offset:")[2].split()[0]

    for master, replica in zip(cluster.masters, cluster.replicas, strict=True):
        wanted = int(offset(master))
        wait_for(lambda replica=replica, wanted=wanted: int(offset(replica)) >= wanted)


def test_tasks_canvases_control_and_commands(stable, deploy, program):
    for node in stable.masters:
        node.cli("ACL", "SETUSER", "shop", "on", ">s#cret", "~shop:*", "&shop:*", "+@all")
    url = f"rediscluster://shop:s%23cret@127.0.0.1:1;{url_of(stable.masters[1])}/0"  # one is down
    prefix = {"global_keyprefix": "shop:"}
    worker, app = deploy(
        url, url, "-E", broker_transport_options=prefix, result_backend_transport_options=prefix
    )
    assert add(app, 1, 2).apply_async(countdown=0.2).get(PATIENCE) == 3
    canvas = add(app, 1, 1) | sum_of(app, [add(app, n) for n in range(5)])
    assert canvas.delay().get(PATIENCE) == 20
    with pytest.raises(TypeError):
        add(app, 1, "a").delay().get(PATIENCE)
    results = group([add(app, n, n) for n in range(40)], app=app).delay()
    results.save()
    assert GroupResult.restore(results.id, app=app).get(PATIENCE) == list(range(0, 80, 2))
    keys = [node.cli("KEYS", "*").split() for node in stable.masters]
    assert all(any(k.startswith("shop:celery-task-meta-") for k in each) for each in keys)
    assert all(key.startswith("shop:") for each in keys for key in each)

    assert len(app.control.ping(timeout=PATIENCE, limit=1)) == 1
    with app.connection() as connection:
        events = app.events.Receiver(connection).itercapture(timeout=PATIENCE)
        assert next(events) is None  # the worker's answer to the receiver's wake-up
    assert worker.stop() == os.EX_OK
    assert "Traceback" not in worker.output.partition("TypeError")[0]

    add(app, 1, 1).delay()
    doctor = program.celery("-A", "proj", "doctor")
    assert doctor.returncode == 0
    assert "cret" not in doctor.stdout + worker.output
    assert "1 ready" in doctor.stdout
    assert "RedisClusterBackend answers" in doctor.stdout
    assert "has no effect" not in doctor.stdout
    assert "Purged 1 message" in program.celery("-A", "proj", "purge", "-f").stdout


@pytest.mark.parametrize("lua", ["on", pytest.param("off", marks=pytest.mark.extended)])
def test_the_backend_joins_chords_of_another_broker(stable, deploy, redis_url, lua):
    backend = f"{url_of(*stable.masters)}?lua={lua}&key_prefix=shop:"
    _, app = deploy(redis_url, backend, "-P", "threads", taskmq_wire="celery")
    assert sum_of(app, [add(app, n, n) for n in range(10)]).delay().get(PATIENCE) == 90


@pytest.mark.parametrize(
    ("fault", "pool"),
    [("kill", "prefork"), pytest.param("pause", "threads", marks=pytest.mark.extended)],
)
def test_nothing_is_lost_in_a_failover(start_service, deploy, program, fault, pool):
    cluster = start_service(services.RedisCluster)
    primary = cluster.owner(STORE_KEY)
    url = url_of(primary)  # the only seed is the node that fails
    worker, app = deploy(url, url, "-P", pool)
    joined = sum_of(app, [app.signature("proj.gated", (n,)) for n in range(20)]).delay()
    worker.wait_for("waiting at the gate")
    assert not joined.ready()
    wait_for_replicas(cluster)
    getattr(primary, fault)()
    (program.folder / "gate").touch()
    during = add(app, 2, 3).delay()
    assert joined.get(PATIENCE) == 190
    assert joined.parent.get(PATIENCE) == list(range(20))
    assert during.get(PATIENCE) == 5
    wait_for(lambda: app.control.ping(timeout=1, limit=1))


def test_nothing_is_lost_in_a_slot_move(start_service, deploy, program):
    cluster = start_service(services.RedisCluster, replicas=0, node_timeout=60)
    url = url_of(*cluster.masters)
    worker, app = deploy(url, url, "-P", "threads")
    results = group([app.signature("proj.gated", (n,)) for n in range(10)], app=app).delay()
    worker.wait_for("waiting at the gate")
    keys = [STORE_KEY, *(f"celery-task-meta-{each.id}" for each in results.results[:2])]
    moves = {
        cluster.slot(key): next(node for node in cluster.masters if node is not cluster.owner(key))
        for key in keys
    }
    for slot, target in moves.items():
        cluster.begin_move(slot, target)
        cluster.move_keys(slot, target, limit=2)
    sent = []
    producer = threading.Thread(target=lambda: sent.append(add(app, 2, 3).delay().id))
    producer.start()
    (program.folder / "gate").touch()
    worker.wait_for("is moving these keys|has moved these keys")
    for slot, target in moves.items():
        cluster.move_keys(slot, target)
        cluster.end_move(slot, target)
    producer.join(PATIENCE)
    assert results.get(PATIENCE) == list(range(10))
    assert app.AsyncResult(sent[0]).get(PATIENCE) == 5
    assert len(app.control.ping(timeout=PATIENCE, limit=1)) == 1


@pytest.mark.extended
def test_a_redis_url_on_a_cluster_node_is_explained(stable, program):
    url = next(node for node in stable.masters if node is not stable.owner(STORE_KEY)).url
    assert "write rediscluster://" in program.celery("-A", "proj", "-b", url, "doctor").stdout
    refused = program.celery("-A", "proj", "-b", url, "call", "proj.add")
    assert "write rediscluster:// in broker_url" in refused.stderr
    other = next(node for node in stable.masters if node is not stable.owner("celery-task-meta-a"))
    app = Celery(broker="memory://", backend=other.url, set_as_current=False)
    with app, pytest.raises(ImproperlyConfigured, match="write rediscluster://"):
        app.AsyncResult("a").get(timeout=PATIENCE)


@pytest.mark.extended
def test_the_backend_works_beside_rabbitmq(stable, deploy, rabbitmq_url):
    _, app = deploy(rabbitmq_url, url_of(*stable.masters))
    assert sum_of(app, [add(app, n, n) for n in range(10)]).delay().get(PATIENCE) == 90


def test_get_keeps_its_timeout_while_no_node_answers():
    app = Celery(broker="memory://", backend="rediscluster://127.0.0.1:1", set_as_current=False)
    with app, pytest.raises(ResultTimeout):
        app.AsyncResult("id").get(timeout=0.2)
