"""``streams.py write URL`` dies with stream entries in every stage; ``drain`` handles the rest."""

import os
import sys
import time

import redis

from taskmq import App, Config
from taskmq.streams import Streams
from taskmq.worker import Worker

IS_UPGRADED = sys.argv[1] == "drain"
app = App(Config(transport=sys.argv[2], lease=3, heartbeat_interval=1))
streams = Streams(app)
handled = []


@streams.subscribe("orders", group="billing", name="bill")
def bill(order: str) -> None:
    if order == "fails" and not IS_UPGRADED:
        raise ValueError("not yet")
    if order == "crashes" and not IS_UPGRADED:
        streams.publish("orders", "unread")
        os._exit(0)
    handled.append(order)


def write():
    streams.publish_many("orders", ["done", "fails"])
    Worker(app).run_until_idle(60)
    streams.publish("orders", "crashes")
    Worker(app).run_until_idle(60)
    raise AssertionError("the handler should have ended the process")


def drain():
    [dead_letter] = app.dead_letters.list()
    assert dead_letter.id.startswith("bill@")
    app.dead_letters.replay(dead_letter.id)
    deadline = time.monotonic() + 60
    while len(handled) < 3 and time.monotonic() < deadline:
        Worker(app).run_until_idle(60)
    assert sorted(handled) == ["crashes", "fails", "unread"]
    with redis.Redis.from_url(sys.argv[2]) as client:
        assert client.xpending("orders", "billing")["pending"] == 0


with app:
    {"write": write, "drain": drain}[sys.argv[1]]()
