"""Beats share a run only if they would send the same message to the same queue."""

import datetime
import itertools

import msgspec
import pytest
from kombu import Queue

from celery._bridge.control.beat_state import KIND
from celery._bridge.engine import engine_for
from celery.beat import BeatLazyFunc
from celery.schedules import crontab
from taskmq.jobs.documents import DocumentChange

DAILY, DAY = crontab("0", "6"), 86_400
INSTANCES = {
    "default queue": lambda name: {"task_default_queue": name},
    "route": lambda name: {"task_routes": {"a": {"queue": name}}},
    "router": lambda name: {"task_routes": [lambda *_, **__: name]},
    "queue option": lambda name: {"fields": {"options": {"queue": Queue(name)}}},
    "header": lambda name: {"fields": {"options": {"headers": {"tenant": name}}}},
    "args": lambda name: {"fields": {"args": [name, datetime.date(2026, 1, 1)]}},
    "lazy kwargs": lambda name: {"fields": {"kwargs": {"to": BeatLazyFunc(str, name)}}},
}


@pytest.fixture
def store(tmp_path):
    return f"sqlite:///{tmp_path}/jobs.db"


def sent_by(beat):
    """Tick, and return the number of jobs that this has added to the store."""

    def stored():
        return sum(each.ready for each in engine_for(beat.app).transport.stats())

    before = stored()
    while beat.tick() == 0:
        pass
    return stored() - before


def record_as_released(beat, now):
    data = msgspec.msgpack.encode([now.at.timestamp(), 7])
    change = DocumentChange(kind=KIND, name="beaten/a/a", data=data, revision="1", expected=None)
    assert engine_for(beat.app).transport.write([change]) == [True]


@pytest.mark.parametrize("instance", INSTANCES.values(), ids=INSTANCES)
def test_each_instance_gets_each_run_once(make_beat, store, now, instance):
    beats = [make_beat(store, DAILY, **instance(name)) for name in ("north", "south", "north")]
    for _ in range(2):
        now.pass_(DAY)
        assert list(map(sent_by, beats)) == [1, 1, 0]
        beats[0].sync()  # reloads its entries from the file


def test_a_router_that_changes_its_answer_loses_no_run(make_beat, store, now):
    queues = itertools.cycle("xyz")
    beat = make_beat(store, DAILY, task_routes=[lambda *_, **__: next(queues)])
    for _ in range(4):
        now.pass_(DAY)
        assert sent_by(beat) == 1


def test_an_entry_that_cannot_be_routed_in_advance_is_not_shared(make_beat, store, now, caplog):
    settings = {
        "fields": {"args": [BeatLazyFunc(str, "North")]},
        "task_routes": [lambda name, args, *_, **__: args[0].lower()],
    }
    beats = [make_beat(store, DAILY, **settings) for _ in range(2)]
    now.pass_(DAY)
    assert list(map(sent_by, beats)) == [1, 1]
    assert caplog.text.count("cannot tell where a goes") == 2


def test_a_run_that_falls_into_an_upgrade_is_sent_once(make_beat, store, now):
    record_as_released(make_beat(store, DAILY), now)
    assert sent_by(make_beat(store, DAILY)) == 0
    now.pass_(DAY)
    assert sent_by(make_beat(store, DAILY)) == 1
    assert sent_by(make_beat(store, DAILY, task_default_queue="renamed")) == 0


def test_the_record_of_a_released_beat_replaces_no_run(make_beat, store, now):
    """That beat may belong to another instance."""
    running = make_beat(store, DAILY, task_default_queue="north")
    make_beat(store, DAILY, "kept").close()
    now.pass_(DAY)
    record_as_released(running, now)
    assert sent_by(running) == 1
    assert sent_by(make_beat(store, DAILY, "kept")) == 1


def test_a_rollback_of_the_arguments_repeats_no_run(make_beat, store, now):
    for release in "abab":
        beat = make_beat(store, DAILY, fields={"args": [release]})
        assert sent_by(beat) == 0
        now.pass_(DAY)
        assert sent_by(beat) == 1


def test_an_instance_without_its_file_makes_up_for_its_own_missed_run(make_beat, store, now):
    north, south = (make_beat(store, DAILY, task_default_queue=name) for name in "ns")
    for beat in north, south:
        now.pass_(DAY)
        assert sent_by(beat) == 1
    assert sent_by(make_beat(store, DAILY, task_default_queue="n")) == 1


def test_sharing_can_be_turned_off(make_beat, store, now):
    beats = [make_beat(store, DAILY, taskmq_share_beat_runs=False) for _ in range(2)]
    now.pass_(DAY)
    assert list(map(sent_by, beats)) == [1, 1]
