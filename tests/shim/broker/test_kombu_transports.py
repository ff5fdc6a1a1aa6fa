"""The standard workloads on kombu's other transports.

The cloud brokers run on `fake_clouds`. With KOMBU_SERVERS set, as by `make matrix`, the transports
that have a server run on it.
"""

import os
import shutil
from pathlib import Path

import pytest
from tests.services import kombu_servers
from tests.waiting import wait_for

LOCK = 3
FAKES = {
    "servicebus": ("azureservicebus://policy:dummy@test", {"peek_lock_seconds": LOCK}),
    "pubsub": ("gcpubsub://projects/test", {"ack_deadline_seconds": LOCK}),
    "storage": ("azurestoragequeues://dummy@test", {}),
}
SERVERS = {
    "azurite": kombu_servers.Azurite,
    "consul": kombu_servers.Consul,
    "etcd": kombu_servers.Etcd,
    "kafka": kombu_servers.Kafka,
    "mongodb": kombu_servers.MongoDB,
    "zookeeper": kombu_servers.ZooKeeper,
}
AVAILABLE = [*FAKES, *([*SERVERS, "pgmq"] if os.environ.get("KOMBU_SERVERS") else [])]
KAFKA = {"session.timeout.ms": 6000, "heartbeat.interval.ms": 500, "max.poll.interval.ms": 7000}
DEAD_LETTERS = "from celery._bridge.engine import engine_for; dead = engine_for(app).dead_letters; "


def on(*names):
    chosen = [name for name in AVAILABLE if name in names or not names]
    return pytest.mark.parametrize("broker", chosen, indirect=True) if chosen else lambda _: None


@pytest.fixture
def broker(request, deploy, start_service):
    name, code, options = request.param, "", {}
    if name in FAKES:
        (url, options), code = FAKES[name], "import fake_clouds\n"
    elif name == "pgmq":
        from pgmq.install import install_pgmq_from_sql

        database = request.getfixturevalue("postgres_url")
        install_pgmq_from_sql(dsn=database)
        url = "pgmq://" + database.partition("://")[2]
        options = {"init_extension": False, "visibility_timeout": LOCK}
    else:
        server = start_service(SERVERS[name])
        url = server.url
        if name == "kafka":
            options = {"kafka_consumer_config": KAFKA}
    site = deploy(url, polling_interval=0.05, wait_time_seconds=1, **options)
    site.configure(code=code)
    site.program.environment["PUBSUB_EMULATOR_HOST"] = "127.0.0.1:1"  # turns monitoring off
    shutil.copy(Path(__file__).with_name("fake_clouds.py"), site.program.folder)
    site.name = name
    return site


def call(site, code, answer="None"):
    """Run client code in a process of its own, which has the stand-ins."""
    return site.program.ask(f"from proj import *; import json\n{code}\nprint(json.dumps({answer}))")


MALFORMED = """
with app.producer_or_acquire() as producer:
    producer.publish(b"{", routing_key="celery", content_type="application/json")
    producer.channel._put("celery", {"properties": {"delivery_info": {"routing_key": "celery"}}})
"""


@on()
def test_tasks_etas_retries_and_chains_run_and_malformed_messages_are_kept(broker):
    worker = broker.worker("-c", "2")
    tasks = "note.delay('plain'); note.apply_async(['eta'], countdown=1); retry.delay(0.1)"
    call(broker, f"{tasks}{MALFORMED}(note.si('first') | note.si('second')).delay()")
    assert sorted(broker.notes(7)) == ["eta", "first", "plain", "second", "try 0", "try 1", "try 2"]
    wait_for(lambda: worker.output.count("Can't decode") == 2)
    assert worker.stop() == 0
    assert "Traceback" not in worker.output
    counts = call(broker, DEAD_LETTERS, "[len([*dead.list()]), dead.purge(), [*dead.list()]]")
    assert counts == [2, 2, []]


@on()
def test_a_warm_restart_runs_each_task_once(broker):
    worker = broker.worker("--prefetch-multiplier", "3")
    call(broker, "note.apply_async(['eta'], countdown=5); block.delay('running')")
    broker.notes(1)
    call(broker, "for number in range(5): note.delay(number)")
    worker.terminate()
    worker.wait_for("Warm shutdown")
    broker.unblock()
    assert worker.exit_code() == 0
    broker.worker()
    broker.notes(8)
    call(broker, "note.apply_async(['last'], countdown=1)")
    assert sorted(broker.notes(9)) == [*"01234", "eta", "last", "running", "running done"]


@on("servicebus", "pubsub", "pgmq")
def test_a_task_outlasts_its_lock_and_returns_when_its_worker_is_killed(broker):
    worker = broker.worker("-P", "threads", "-c", "3")
    call(broker, f"block.delay('held'); note.apply_async(['eta'], countdown={LOCK + 1})")
    assert broker.notes(2) == ["held", "eta"]
    worker.kill()
    broker.worker()
    wait_for(lambda: broker.notes().count("held") == 2)


@on(*SERVERS)
def test_a_killed_worker_loses_only_its_running_task(broker):
    worker = broker.worker("-P", "threads")
    call(broker, "block.delay('held')")
    broker.notes(1)
    call(broker, "for number in range(5): note.delay(number)")
    worker.kill()
    assert "is killed" in worker.output
    broker.worker()
    assert sorted(broker.notes(6)) == [*"01234", "held"]


@on("pubsub", "mongodb")
def test_a_busy_worker_answers_remote_control(broker):
    if broker.name == "mongodb":  # kombu's cursor dies on an empty broadcast collection
        call(broker, "app.control.broadcast('ping')")
    broker.program.ready_worker("-c", "1")
    call(broker, "block.delay('long'); note.delay('next')")
    broker.notes(1)
    active = call(broker, "", "app.control.inspect(timeout=30, limit=1).active()")
    assert [task["args"] for tasks in active.values() for task in tasks] == [["long"]]


@on("kafka")
def test_a_busy_worker_stays_in_its_consumer_group(broker):
    worker = broker.worker()
    call(broker, "app.send_task('block', ['long']); note.apply_async(['eta'], countdown=1)")
    broker.notes(1)
    call(broker, "for number in range(5): note.delay(number)\ntime.sleep(9)")  # past the interval
    broker.unblock()
    assert sorted(broker.notes(8)) == [*"01234", "eta", "long", "long done"]
    assert "maximum poll interval" not in worker.output


@on("kafka")
def test_a_busy_worker_resumes_its_partitions_after_a_rebalance(broker):
    broker.worker()
    call(broker, "block.delay('long')")
    broker.notes(1)
    second = broker.worker()
    pause = "time.sleep(0.02)"  # the producer changes its partition every 10 ms
    call(broker, f"for number in range(60): note.delay(number); {pause}")
    second.wait_for("succeeded")
    broker.unblock()
    wait_for(lambda: {*broker.notes()} >= {*map(str, range(60))})


@on("pubsub")
def test_a_task_that_kills_its_worker_is_acknowledged_first_once_it_is_old(broker):
    age = "with fake_clouds.queues() as state: state['kombu-celery'].rows[0].sent -= 3600"
    call(broker, f"crash.delay()\n{age}")
    assert broker.program.worker("-P", "solo").exit_code() == -9
    assert call(broker, age.split(":")[0] + ": pass", "len(state['kombu-celery'].rows)") == 0


@on("servicebus", "storage")
def test_a_refused_dead_letter_and_an_outage_do_not_stop_the_worker(broker):
    (broker.program.folder / "deny").touch()
    worker = broker.worker()
    call(broker, f"note.apply_async(['eta'], countdown=2){MALFORMED}")
    worker.wait_for("Cannot keep message")
    (broker.program.folder / "down").touch()
    worker.wait_for("the service is unavailable")
    worker.wait_for("the service is unavailable")  # while it reconnects
    (broker.program.folder / "down").unlink()
    assert broker.notes(1) == ["eta"]


@on("storage")
def test_messages_that_cannot_be_returned_are_saved_to_a_file(broker):
    broker.program.environment["TMPDIR"] = str(broker.program.folder)
    worker = broker.worker()
    call(broker, "note.apply_async(['tomorrow'], countdown=86_400)")
    worker.wait_for("received")
    (broker.program.folder / "down").touch()
    worker.stop()
    path = worker.wait_for("EMERGENCY DUMP").split()[-2]
    assert b"tomorrow" in Path(path).read_bytes()
