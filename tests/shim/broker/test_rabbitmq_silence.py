"""A worker whose RabbitMQ goes silent inside a message, or whose consumer is stuck."""

from types import SimpleNamespace

import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq.cli.probe import ask

pytestmark = pytest.mark.integration

LARGE = "x" * 40_000
SHORT_SILENCE = "from taskmq.base.drivers import amqp_frames; amqp_frames.MAX_SILENCE = 2"
STUCK_READ = """
from taskmq_celery.wire.broker.drivers.rabbitmq.consumers import Consumers

def drain(self, drain=Consumers.drain):
    while os.path.exists("hang"):
        time.sleep(0.02)
    drain(self)

Consumers.drain = drain
"""
EXTENDED_POOLS = [
    pytest.param(pool, marks=pytest.mark.extended) for pool in ("solo", "gevent", "eventlet")
]


def answers(deployment):
    return bool(deployment.app.control.ping(timeout=1, limit=1))


def recovers(deployment, proxy, worker, marker):
    deployment.send("note", "before")
    deployment.notes(1)
    proxy.strand_inside_reply(marker)
    deployment.send("note", LARGE)
    wait_for(lambda: proxy.cut_replies)
    proxy.reset_stranded_at_server()
    deployment.send("note", "after")

    def have_both_run():
        # Without a marker, another connection can be cut first. Until the broker learns that the
        # consumer's is dead too, it keeps the large task, because there are no heartbeats.
        proxy.reset_stranded_at_server()
        return {LARGE, "after"} <= set(deployment.notes())

    wait_for(have_both_run, "both tasks")
    assert worker.stop() == 0


@pytest.mark.parametrize("pool", ["prefork", *EXTENDED_POOLS])
def test_a_worker_without_heartbeats_recovers(deploy, proxy, rabbitmq_url, pool):
    deployment = deploy(proxy.through(rabbitmq_url))
    deployment.configure("broker_heartbeat=0", SHORT_SILENCE)
    worker = deployment.worker("-P", pool)
    recovers(deployment, proxy, worker, b"x" * 100)
    assert "the broker sent part of a message" in worker.output


@pytest.mark.extended_cases("prefork", "eventlet")
@pytest.mark.parametrize("pool", ["prefork", "gevent", "eventlet"])
def test_a_worker_recovers_with_tls(deploy, start_service, pool):
    keys, port = start_service(services.Redis, tls=True), services.free_port()
    options = {
        "listeners.ssl.1": f"127.0.0.1:{port}",
        "ssl_options.certfile": str(keys.certificate),
        "ssl_options.keyfile": str(keys.folder / "key.pem"),
    }
    server = start_service(services.RabbitMQ, options)
    proxy = start_service(services.Proxy, SimpleNamespace(port=port))
    deployment = deploy(f"amqp://guest:guest@127.0.0.1:{proxy.port}//")
    tls = {"ca_certs": str(keys.certificate), "cert_reqs": 2}
    deployment.configure(f"broker_heartbeat=0, broker_use_ssl={tls}", SHORT_SILENCE)
    worker = deployment.worker("-P", pool)
    deployment.app.conf.update(broker_url=server.url, broker_use_ssl=False)
    recovers(deployment, proxy, worker, b"")


def test_a_stuck_consumer_fails_the_ping_and_the_probes(rabbit):
    rabbit.configure("broker_heartbeat=2", STUCK_READ)
    worker = rabbit.worker("--stuck-after", "1", "--health-socket", "probe")
    probe = rabbit.program.folder / "probe"
    wait_for(lambda: answers(rabbit))
    hang = rabbit.program.touch("hang")
    wait_for(lambda: not ask(probe, "live", PATIENCE)[0])
    is_ready, health = ask(probe, "ready", PATIENCE)
    assert not is_ready
    assert health.status.startswith("stuck: the consumer has been ")
    assert not answers(rabbit)
    worker.wait_for_output("Not answering a ping: the consumer has been ")
    assert rabbit.app.control.inspect(timeout=PATIENCE, limit=1).registered()
    hang.unlink()
    wait_for(lambda: answers(rabbit) and ask(probe, "ready", PATIENCE)[0])


@pytest.mark.parametrize("pool", ["solo", pytest.param("prefork", marks=pytest.mark.extended)])
def test_a_busy_or_paused_worker_answers_the_ping(rabbit, pool):
    worker = rabbit.worker("-P", pool, "--stuck-after", "1")
    rabbit.send("block", "long")
    rabbit.notes(1)
    rabbit.app.control.cancel_consumer("celery")
    for _ in range(2):  # each waits for further workers, so together they outlast the limit
        wait_for(lambda: rabbit.app.control.ping(timeout=1))
    assert "Not answering" not in worker.output
    rabbit.unblock()
