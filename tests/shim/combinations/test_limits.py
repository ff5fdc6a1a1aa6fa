"""The limits of ``taskmq={...}`` together with Celery's other features."""

import pytest
from tests.waiting import PATIENCE, wait_for

from celery import Celery, chain, chord, signals
from celery._bridge.engine import engine_for
from celery.contrib.testing.worker import start_worker
from taskmq import JobState
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.transport import Ack, Reservation
from taskmq_celery.configuration.worker_rates import worker_rate


@pytest.fixture(params=["sqlite", "redis"])
def app(request, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    if request.param != "sqlite":
        url = request.getfixturevalue(f"{request.param}_url")
    with Celery("limits", broker=url, backend=url, set_as_current=False) as made:
        yield made


@pytest.fixture
def export(app):
    @app.task(name="export", shared=False, bind=True, taskmq={"concurrency_key": "{user}"})
    def export(self, user, then=None):
        if then == "retry":
            raise self.retry(args=("ann",), kwargs={}, countdown=0)
        if then == "replace":
            return self.replace(export.s("ann"))
        return user

    return export


@pytest.fixture
def echo(app):
    return app.task(name="echo", shared=False)(lambda value: value)


@pytest.fixture
def release(app, export):
    """Another worker runs a job with the key ``ann``. Call this to finish it."""
    export.delay("ann")
    store = engine_for(app).transport
    wanted = Reservation(queues={"celery": 1}, worker="other", lease=100_000.0, limit=1)
    (running,) = store.reserve(wanted)
    return lambda: store.settle([Ack(running)])


def running(app):
    return start_worker(app, perform_ping_check=False, shutdown_timeout=PATIENCE)


def wait_until_held(app, count=1):
    store = engine_for(app).transport
    wait_for(lambda: sum(each.held for each in store.stats()) == count, "held jobs")


def check_waits_for_the_key(app, result, release):
    with running(app):
        wait_until_held(app)
        assert not result.ready()
        release()
        assert result.get(PATIENCE) == "ann"


@pytest.mark.cell("limits", "retries")
@pytest.mark.parametrize("app", ["sqlite", "redis", "postgres"], indirect=True)
def test_a_retry_has_the_key_of_its_new_arguments(app, export, release):
    check_waits_for_the_key(app, export.delay("bob", "retry"), release)


@pytest.mark.cell("limits", "replace")
def test_a_replacement_has_its_own_key(app, export, release):
    check_waits_for_the_key(app, export.delay("bob", "replace"), release)


@pytest.mark.cell("limits", "replace")
def test_a_replacement_can_have_the_same_key(app, export):
    with running(app):
        assert export.delay("ann", "replace").get(PATIENCE) == "ann"


@pytest.mark.extended_cases(
    "sqlite-chain", "redis-chain with a result", "sqlite-nested", "redis-chord", "sqlite-link"
)
@pytest.mark.cell("limits", "canvases")
@pytest.mark.parametrize("kind", ["chain", "chain with a result", "nested", "chord", "link"])
def test_a_later_task_of_a_canvas_has_its_key(app, export, echo, release, kind):
    if kind == "link":
        callback = export.s()
        result = callback.freeze()
        echo.apply_async(("ann",), link=callback)
    elif kind == "nested":
        first = app.task(name="first", shared=False)(lambda values: values[0])
        result = chain(echo.s("ann"), chord([export.s(), echo.s()], first.s())).delay()
    elif kind == "chord":
        result = chord([echo.s(1), echo.s(2)])(export.si("ann"))
    else:
        result = chain(echo.s("ann"), export.si("ann") if kind == "chain" else export.s()).delay()
    check_waits_for_the_key(app, result, release)


@pytest.mark.cell("limits", "revocation")
@pytest.mark.cell("limits", "expiry")
def test_held_tasks_can_be_revoked_and_expire(app, export, release):
    revoked, expired = export.delay("ann"), export.apply_async(("ann",), expires=0.001)
    other = export.delay("ann")
    with running(app):
        wait_for(lambda: engine_for(app).transport.get([other.id])[0].held)
        app.control.revoke(revoked.id, reply=True, limit=1, timeout=PATIENCE)
        release()
        assert other.get(PATIENCE) == "ann"
        wait_for(lambda: (revoked.state, expired.state) == ("REVOKED", "REVOKED"))


@pytest.mark.cell("limits", "publish hooks")
def test_keys_are_computed_after_before_task_publish(app, export, request):
    def rename(body, **_):
        body[1]["user"] = "ann"

    signals.before_task_publish.connect(rename)
    request.addfinalizer(lambda: signals.before_task_publish.disconnect(rename))
    export.delay(user="ANN")
    (job,) = engine_for(app).transport.find(JobFilter(task="export"))
    assert [limit.key for limit in load(job.envelope).limits] == ["ann"]


@pytest.mark.cell("limits", "replay")
def test_a_replayed_task_keeps_its_key(app, export):
    errors = [ValueError()]

    @app.task(name="flaky", shared=False, taskmq={"concurrency_key": "{user}"})
    def flaky(user):
        if errors:
            raise errors.pop()

    engine, result = engine_for(app), flaky.delay("ann")
    with running(app):
        wait_for(lambda: engine.transport.get([result.id])[0].state is JobState.FAILED)
    engine.dead_letters.replay(result.id)
    export.delay("ann")
    wanted = Reservation(queues={"celery": 1}, worker="other", lease=100_000.0, limit=2)
    assert len(engine.transport.reserve(wanted)) == 1


@pytest.mark.cell("limits", "eager mode")
@pytest.mark.parametrize("app", ["sqlite"], indirect=True)
def test_eager_mode_does_not_wait_for_a_key(app, export, release):
    app.conf.task_always_eager = True
    assert export.delay("ann").get() == "ann"


@pytest.mark.parametrize("app", ["sqlite"], indirect=True)
def test_remote_control_changes_only_the_rate_of_a_worker(app):
    def define(name, rate_limit=None, **options):
        app.task(name=name, shared=False, rate_limit=rate_limit, taskmq=options)(lambda user: user)

    def change(name, rate):
        ((reply,),) = map(dict.values, app.control.rate_limit(name, rate, **waiting))
        return reply

    waiting = {"reply": True, "limit": 1, "timeout": PATIENCE}
    define("fleet", "6/m", rate_key="{user}")
    app.task(name="own", shared=False, taskmq={"rate_limit": "6/m", "rate_scope": "worker"})(
        lambda: None
    )
    define("plain", "6/m")
    with running(app):
        assert "has a fleet-wide rate limit" in change("fleet", "1/s")["error"]
        assert "ok" in change("plain", "1/s")
        assert (worker_rate(app, "fleet"), worker_rate(app, "own").per) == (None, 60)
        assert "ok" in change("own", "2/s")
        assert worker_rate(app, "own").per == 0.5
        assert "ok" in change("own", 0)
        assert worker_rate(app, "own") is None


@pytest.mark.parametrize("app", ["sqlite"], indirect=True)
def test_a_worker_names_the_rates_that_it_cannot_disable(app, export, caplog):
    app.conf.update(worker_disable_rate_limits=True, worker_hijack_root_logger=False)
    for name, options in {
        "fleet": {"taskmq": {"rate_limit": "6/m"}},
        "own": {"taskmq": {"rate_limit": "6/m", "rate_scope": "worker"}},
        "plain": {"rate_limit": "6/m"},
    }.items():
        app.task(name=name, shared=False, **options)(lambda: None)
    with caplog.at_level("WARNING", "celery.worker"), running(app):
        assert "does not apply to the taskmq rate limits of fleet, own. " in caplog.text
