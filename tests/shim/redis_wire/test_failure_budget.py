"""The dead letters of tasks that raised stay within a byte budget."""

import pytest
from tests.waiting import PATIENCE

from celery._bridge.engine import engine_for
from taskmq import ConfigError
from taskmq.errors import DecodeError
from taskmq.records import Failure, JobFilter
from taskmq.transport import DeadLetter

pytestmark = pytest.mark.integration

FAILURE = Failure(type="builtins.ValueError", message="bad document")


def app_with_task(site, **settings):
    app = site.app(**settings)
    app.task(name="mark", shared=False, lazy=False)(lambda text: text)
    return app


def fail(site, app, name, text="", reason="error"):
    app.send_task("mark", [text], task_id=name)
    site.store(app).settle([DeadLetter(site.reserve(app)[0], reason, FAILURE)])


def letters(site, app):
    return [each.id for each in site.store(app).find(JobFilter(dead=True, limit=1000))]


def test_the_oldest_failures_are_evicted(site):
    fail(site, app_with_task(site, taskmq_dead_letter_bytes="all"), "stored before")
    app = app_with_task(site, taskmq_dead_letter_bytes="20K")
    fail(site, app, "crashed", reason="worker_lost")
    for number in range(50):
        fail(site, app, str(number))
    before, crashed, *kept = letters(site, app)
    assert (before, crashed) == ("stored before", "crashed")
    assert 5 < len(kept) < 20
    assert kept == [str(number) for number in range(50 - len(kept), 50)]


def test_large_arguments_are_not_kept_and_have_to_be_given_for_a_replay(site):
    app = app_with_task(site)
    fail(site, app, "large", "x" * 100_000)
    fail(site, app, "small", "kept")
    assert site.redis.hstrlen("{taskmq}:envelopes", "large") < 5000
    box = engine_for(app).dead_letters
    assert box.get("large").failure == FAILURE
    with pytest.raises(DecodeError, match="give both args and kwargs"):
        box.replay("large")
    assert box.replay_all() == 1
    box.replay("large", args=["given"], kwargs={})
    site.worker()
    assert [app.AsyncResult(name).get(PATIENCE) for name in ("small", "large")] == ["kept", "given"]


@pytest.mark.parametrize("budget", ["all", "64M"])
def test_a_larger_budget_keeps_large_arguments(site, budget):
    app = app_with_task(site, taskmq_dead_letter_bytes=budget)
    fail(site, app, "large", "x" * 100_000)
    assert engine_for(app).dead_letters.replay_all() == 1


@pytest.mark.parametrize("budget", ["lots", 0, -1, 1.5, True])
def test_an_invalid_budget_is_refused(site, budget):
    with pytest.raises(ConfigError, match="taskmq_dead_letter_bytes must be a size"):
        site.store(site.app(taskmq_dead_letter_bytes=budget))
