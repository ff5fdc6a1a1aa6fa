"""An idle worker skips periodic calls, and its registry entry says when the next one comes."""

from types import SimpleNamespace

import pytest

from taskmq import App, Config
from taskmq.base.idle_calls import IdleGate
from taskmq.worker.monitoring.heartbeat import Heartbeat, describe_worker

pytestmark = pytest.mark.unit


def gate_of(world):
    return IdleGate(100, lambda: world.activity, lambda: world.now)


def test_a_call_passes_after_activity_or_the_interval():
    world = SimpleNamespace(activity=0, now=1)
    gate = gate_of(world)
    assert [gate.passes(), gate.passes()] == [True, False]
    world.activity = 1
    assert [gate.passes(), gate.passes()] == [True, False]
    world.now = 101
    assert [gate.passes(), gate.passes()] == [True, False]
    gate.reopen()
    assert gate.passes()


def test_an_entry_never_goes_stale_before_the_next_heartbeat():
    world = SimpleNamespace(activity=0, now=1, processed=0)
    app = App(Config(transport="memory://"))
    record = describe_worker(app._runtime, app.config, name="w", queues=("default",), slots=1)
    heartbeat = Heartbeat(app._runtime, record, lambda: (0, world.processed), gate_of(world))

    def entry_after_a_beat():
        heartbeat.beat()
        [entry] = app.transport.workers()
        return entry.heartbeat_interval, entry.processed

    heartbeat.register()
    world.activity = world.processed = 1
    assert entry_after_a_beat() == (10, 1)
    assert entry_after_a_beat() == (100, 1)
    world.processed = 2  # shows whether the entry is written
    assert entry_after_a_beat() == (100, 1)
    world.now = 101
    assert entry_after_a_beat() == (100, 2)
