"""Messages that reach only the old primary after a Sentinel failover move to the new one."""

import math
import threading
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from tests.services.sentinel import SERVICE_NAME, Sentinel
from tests.switched_redis import SwitchedRedis, calls
from tests.waiting import PATIENCE, wait_for

from taskmq.transports.redis import parse, sentinels
from taskmq.transports.redis.lists import forwarder
from taskmq.transports.redis.lists.keys import Watch
from taskmq.transports.redis.lists.watcher import ListWatcher
from taskmq.transports.redis.server import Server

pytestmark = pytest.mark.integration
WATCH = Watch(["mail", "other"], [], PATIENCE, placeholder_tag=b"placeholder")


@pytest.fixture
def group(start_service, monkeypatch):
    monkeypatch.setattr(sentinels, "CHECK_TIMEOUT", PATIENCE)
    monkeypatch.setattr(sentinels, "MAX_ANSWER_AGE", PATIENCE)
    monkeypatch.setattr(forwarder, "MAX_TIME", 600)
    monkeypatch.setattr(sentinels, "_shared", {})
    group = SwitchedRedis(start_service)
    yield group
    group.old.kill()
    wait_for(lambda: not is_forwarding())


@pytest.fixture
def watch(group):
    """Starts a worker's watcher, and gives it."""
    with ExitStack() as stack:

        def start():
            server = stack.enter_context(closing(Server(parse(group.url))))
            return stack.enter_context(closing(ListWatcher(server, WATCH)))

        yield start


def is_forwarding():
    return any(each.name == "taskmq-failover" for each in threading.enumerate())


def queued(server, key="mail"):
    return server.cli("LRANGE", key, 0, -1).split()[::-1]


def replicate(group, *messages):
    for server in (group.old, group.new):
        server.cli("LPUSH", "mail", *messages)


def switch(group):
    group.switch()
    wait_for(lambda: calls(group.old, "brpop"))


def wait_until_noticed(group):
    shared = sentinels.sentinels_of(parse(group.url))
    wait_for(lambda: shared.has_replaced(("127.0.0.1", group.old.port), is_consumer=True))


def test_later_messages_move_in_order_and_placeholders_do_not(group, watch):
    watch()
    switch(group)
    group.old.cli("LPUSH", "mail", "a", "placeholder", "b", "c")
    wait_for(lambda: "c" in queued(group.new))
    assert (queued(group.old), queued(group.new)) == ([], ["a", "b", "c"])


def test_a_backlog_stays_and_each_message_behind_it_moves_once(group, watch):
    backlog, late = ([f"{name}{n}" for n in range(300)] for name in ("old", "late"))
    replicate(group, *backlog)
    group.old.cli("LPUSH", "mail", *late, "placeholder")
    for _ in range(3):
        watch()
    switch(group)
    wait_for(lambda: late[-1] in queued(group.new))
    assert queued(group.new) == backlog + late
    group.new.cli("DEL", "mail")  # workers have run them
    group.old.cli("LPUSH", "mail", "last")
    assert wait_for(lambda: queued(group.new)) == ["last"]
    assert queued(group.old) == [*backlog, "placeholder"]


def test_large_messages_move_in_several_batches(group, watch, monkeypatch):
    monkeypatch.setattr(forwarder, "MAX_BATCH_BYTES", 2)
    group.old.cli("LPUSH", "mail", *"abcdef")
    watch()
    switch(group)
    wait_for(lambda: sorted(queued(group.new)) == list("abcdef"))
    assert calls(group.new, "lpush") == 3


def test_a_long_backlog_is_left_with_a_warning(group, watch, monkeypatch, caplog):
    monkeypatch.setattr(forwarder, "MAX_COMPARED", 2)
    replicate(group, *"abc")
    watch()
    switch(group)
    assert "list 'mail' is too long to compare" in caplog.text
    assert queued(group.old) == queued(group.new) == list("abc")


def test_a_message_is_kept_while_the_new_primary_refuses_it(group, watch, caplog):
    watch()
    switch(group)
    group.new.cli("CONFIG", "SET", "maxmemory", 1)
    group.old.cli("LPUSH", "mail", "a")
    wait_for(lambda: "cannot move tasks to the new primary" in caplog.text)
    group.old.kill()
    group.new.cli("CONFIG", "SET", "maxmemory", 0)
    assert wait_for(lambda: queued(group.new)) == ["a"]


def test_a_denied_command_is_reported_and_leaves_the_messages(group, watch, caplog):
    group.old.cli("ACL", "SETUSER", "default", "-lrem")
    group.old.cli("LPUSH", "mail", "a")
    watch()
    group.switch()
    wait_for(lambda: "cannot move tasks from the old primary" in caplog.text)
    assert (queued(group.old), queued(group.new)) == (["a"], [])


@pytest.mark.parametrize("end", ["demotion", "crash", "timeout"])
def test_it_ends_without_a_warning(group, watch, monkeypatch, caplog, end):
    watch()
    switch(group)
    if end == "demotion":
        group.old.cli("REPLICAOF", "127.0.0.1", group.new.port)
    elif end == "crash":
        group.old.kill()
    else:
        monkeypatch.setattr(forwarder, "time", SimpleNamespace(monotonic=lambda: math.inf))
    wait_for(lambda: not is_forwarding())
    assert "cannot move" not in caplog.text


def test_a_failover_back_returns_the_messages(group, watch):
    replicate(group, "backlog")
    group.old.cli("LPUSH", "mail", "late")
    watch()
    switch(group)
    group.old, group.new = group.new, group.old
    switch(group)
    wait_for(lambda: queued(group.new) == ["backlog", "late"])
    assert queued(group.old) == ["backlog"]


def test_a_closed_watcher_moves_nothing(group, watch):
    watch().close()
    group.switch()
    wait_until_noticed(group)
    assert not is_forwarding()


def test_a_sentinel_that_has_missed_a_failover_moves_nothing(group, watch, start_service):
    class AfterFailovers(Sentinel):
        def prepare(self):
            super().prepare()
            with self.configuration.open("a") as file:
                print(f"sentinel config-epoch {SERVICE_NAME} 5", file=file)

    group.sentinel = start_service(AfterFailovers, None, group.old, 600)
    group.url = f"redis+sentinel://127.0.0.1:{group.sentinel.port}/{SERVICE_NAME}/0"
    watch()
    group.switch()  # the epoch is 0 again
    wait_until_noticed(group)
    assert not is_forwarding()
