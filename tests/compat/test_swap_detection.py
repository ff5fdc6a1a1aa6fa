"""The rehearsal detects faults that are injected into a live deployment of real Celery."""

from contextlib import closing

import pytest
import redis
from swap.audit import audit
from swap.deployment import Deployment
from swap.hosts import Host
from swap.setups import Setup

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SEND = """
from shop.workload import Order

for key in ("deleted", "moved", "parked", "healthy"):
    Order(key).retry().apply_async(retries=2)
"""


@pytest.mark.extended
def test_deleted_moved_and_unconsumed_messages_are_detected(tmp_path, redis_url):
    venv = tmp_path / "venv"
    operator = Host("operator", venv)
    operator.create()
    workers = [Host("mailer", venv, ("mail",)), Host("reporter", venv, ("reports",))]
    setup = Setup({"CELERY_BROKER_URL": redis_url}, neighbour={})
    deployment = Deployment(setup, rate=1, homes=tmp_path / "homes", logs=tmp_path / "logs")
    with closing(deployment), redis.Redis.from_url(redis_url) as broker:
        deployment.run(operator, "python", "-c", SEND)
        broker.rpop("mail")
        broker.rpoplpush("mail", "reports")
        broker.rpoplpush("mail", "celery")
        for worker in workers:
            deployment.start(worker)
        deployment.run(operator, "python", "-m", "shop.leftovers")

    result = audit(deployment.ledger.read(), {each.name: each.queues for each in workers})
    assert {fault: keys for fault, keys in result.faults.items() if keys} == {
        "lost": {"deleted/1"},
        "stuck": {"parked/1"},
        "misrouted": {"moved/1"},
    }
