"""Concurrent calls share a wait for RabbitMQ or Redis, and each keeps its own outcome."""

import asyncio
import threading
from concurrent.futures import wait
from functools import partial

import pytest
import redis
from kombu import Queue
from kombu.exceptions import OperationalError
from tests import services
from tests.crowd import crowd
from tests.shim.broker.test_rabbitmq_confirms import queued
from tests.waiting import PATIENCE

from celery import Celery, signals
from celery._bridge.aio import calls
from celery._bridge.publishing import amqp_publishing

pytestmark = pytest.mark.integration

CALLERS = 20
FULL_AT_2 = {"x-max-length": 2, "x-overflow": "reject-publish"}


class Site:
    def __init__(self, app, proxy, url):
        self.app, self.proxy, self.url = app, proxy, url
        self.task, self.filler = self.task_on("celery"), self.task_on("other")

    def task_on(self, queue):
        task = self.app.task(name=queue, queue=queue, shared=False)(lambda number: None)
        for _ in range(2):
            task.delay(-1)
        return task

    def together(self, calls, before_group=lambda: None):
        def release(lone_calls):
            self.proxy.heal()
            wait(lone_calls, PATIENCE)
            self.before = self.proxy.round_trips
            before_group()

        hold = partial(self.proxy.stall, services.Way.ANSWERS)
        return crowd(calls, partial(self.filler.delay, 0), hold, release)[0]

    def count(self):
        if self.url.startswith("amqp"):
            return len(queued(self.url)) - 2
        with redis.Redis.from_url(self.url) as client:
            return client.llen("celery") - 2


@pytest.fixture(params=["rabbitmq", "redis"])
def site(request, start_service):
    url = request.getfixturevalue(f"{request.param}_url")
    proxy = start_service(services.Proxy, request.getfixturevalue(f"{request.param}_server"))
    with Celery(broker=proxy.through(url), set_as_current=False) as app:
        yield Site(app, proxy, url)
        proxy.heal()


@pytest.mark.parametrize("options", [{}, {"countdown": 60}], ids=["now", "later"])
def test_threads_share_a_wait(site, monkeypatch, options):
    waits, finish = [], amqp_publishing.Batch._finish
    monkeypatch.setattr(amqp_publishing.Batch, "_finish", lambda x: waits.append(finish(x)))
    send = partial(site.task.apply_async, **options)
    results = site.together([partial(send, [number]) for number in range(CALLERS)])
    assert (len(waits) or site.proxy.round_trips - site.before) <= 2
    assert len({each.id for each in results}) == site.count() == CALLERS


@pytest.mark.parametrize("site", ["redis"], indirect=True)
def test_a_lost_reply_to_a_group_pushes_each_message_once(site):
    lose_reply = partial(site.proxy.reset_after, 0, services.Way.ANSWERS)
    results = site.together([partial(site.task.delay, n) for n in range(CALLERS)], lose_reply)
    assert len({each.id for each in results}) == site.count() == CALLERS


@pytest.mark.parametrize("site", ["rabbitmq"], indirect=True)
def test_a_broken_connection_loses_no_message_of_a_group(site):
    site.together([partial(site.task.delay, n) for n in range(CALLERS)], site.proxy.reset)
    assert set(queued(site.url)) == {-1, *range(CALLERS)}


@pytest.mark.parametrize("site", ["rabbitmq"], indirect=True)
def test_a_full_queue_fails_only_its_own_caller(site):
    site.app.amqp.queues.add(Queue("full", queue_arguments=FULL_AT_2))
    full = site.task_on("full")
    refused, *others = site.together([partial(full.delay, 0), *[partial(site.task.delay, 1)] * 5])
    assert isinstance(refused, OperationalError)
    assert len({each.id for each in others}) == site.count() == 5


@pytest.mark.parametrize("site", ["redis"], indirect=True)
def test_all_coroutines_can_wait_at_once(site, monkeypatch):
    everyone, publish = threading.Barrier(CALLERS), site.app.amqp.publish

    def publish_with_the_others(*args):
        everyone.wait(PATIENCE)
        return publish(*args)

    async def send():
        await asyncio.gather(*map(site.task.adelay, range(CALLERS)))

    monkeypatch.setattr(site.app.amqp, "publish", publish_with_the_others)
    asyncio.run(send())
    assert site.count() == CALLERS


@pytest.mark.parametrize("site", ["redis"], indirect=True)
def test_publish_hooks_run_in_few_threads(site):
    threads = set()

    def receiver(**_):
        threads.add(threading.current_thread())

    async def send():
        await asyncio.gather(*map(site.task.adelay, range(CALLERS)))

    signals.before_task_publish.connect(receiver)
    try:
        asyncio.run(send())
    finally:
        signals.before_task_publish.disconnect(receiver)
    assert threads <= calls._executor.threads._threads
