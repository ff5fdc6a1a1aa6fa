"""As in Celery, the clock of the broker's server does not decide when a task runs or expires."""

import time
from datetime import datetime, timezone

import pytest

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq.base.clock import SystemClock, real_time
from taskmq.transport import Reservation
from taskmq.worker import Worker

pytestmark = pytest.mark.integration


def in_seconds(seconds):
    return datetime.fromtimestamp(time.time() + seconds, timezone.utc)


@pytest.mark.parametrize("skew", [300, -300])
@pytest.mark.parametrize("broker", ["redis", "postgres"])
def test_eta_and_expiry_count_by_the_clocks_of_the_hosts(request, monkeypatch, broker, skew):
    monkeypatch.setattr(SystemClock, "now", staticmethod(lambda: real_time() + skew))
    monkeypatch.setattr(time, "time", SystemClock.now)
    url, ran = request.getfixturevalue(f"{broker}_url"), []
    with Celery(broker=url, set_as_current=False) as app:
        note = app.task(name="note", shared=False)(lambda text: ran.append(text))
        later = note.apply_async(["later"], eta=in_seconds(120))
        note.apply_async(["due"], eta=in_seconds(-1))
        note.apply_async(["in time"], expires=in_seconds(120))
        note.apply_async(["late"], expires=in_seconds(-1))
        Worker(engine_for(app, pool="solo"), queues=["celery"]).run_until_idle(30)
        assert sorted(ran) == ["due", "in time"]
        store = engine_for(app).transport
        probe = Reservation(queues={"celery": 1}, worker="probe", lease=300.0, limit=1)
        for due_at in (store.exchange((), probe).next_due_at, store.get([later.id])[0].visible_at):
            assert 60 < due_at - time.time() < 121
