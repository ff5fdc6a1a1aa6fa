"""Messages that a released worker left in RabbitMQ's ``taskmq.held.*`` queues."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from tests import services
from tests.upgrade.releases import PROGRAMS, THIRD, python

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

DEPTH = """
lists:sum([N || Q <- rabbit_amqqueue:list(<<"{vhost}">>),
    lists:prefix("{prefix}", binary_to_list(element(4, amqqueue:get_name(Q)))),
    {{_, N}} <- rabbit_amqqueue:info(Q, [messages])])
"""


def test_held_messages_run_after_the_upgrade(
    source_of, rabbitmq_server, rabbitmq_url, redis_url, tmp_path
):
    def depth(prefix):
        query = DEPTH.format(vhost=rabbitmq_url.rpartition("/")[2], prefix=prefix)
        return int(rabbitmq_server.evaluate(query.strip()))

    def all_are_held():
        return depth("taskmq.held.") >= 3 and depth("celery") == 0

    run = partial(
        python, PROGRAMS / "held.py", cwd=tmp_path, BROKER=rabbitmq_url, BACKEND=redis_url
    )
    with ThreadPoolExecutor() as threads:
        released = threads.submit(run, "write", source=source_of(THIRD))
        try:
            services.wait_until(all_are_held, "the messages to move to taskmq.held.*")
        finally:
            (tmp_path / "upgraded").touch()
        released.result()
    assert run("drain") == ""
