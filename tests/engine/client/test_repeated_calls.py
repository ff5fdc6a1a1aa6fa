"""Calls that reuse a job id or an idempotency key, and debounced calls that arrive late."""

import json
import os
import sqlite3
from contextlib import ExitStack, closing

import psycopg
import pytest

from taskmq import App, Config, IdempotencyConflict, JobState, Retry, current_task
from taskmq.client.buffered_calls import enqueue_late
from taskmq.client.envelope_builder import EnvelopeBuilder
from taskmq.client.prepared_submit import PreparedSubmit
from taskmq.testing import FakeClock, worker_for
from taskmq.transport import Reservation
from taskmq.workflow import group


@pytest.fixture(params=["memory", "sqlite", "redis", "redis without lua", "postgres"])
def url(request, tmp_path):
    embedded = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    found = embedded.get(request.param) or request.getfixturevalue(
        f"{request.param.split()[0]}_url"
    )
    return found + ("?lua=off" if "lua" in request.param else "")


@pytest.fixture
def define(url):
    """Makes an app with a task that returns its argument."""

    def make(settings=(), **policy):
        app = apps.enter_context(App(Config(transport=url, **dict(settings)), clock=FakeClock()))
        return app.task(name="echo", **policy)(lambda value: value)

    with ExitStack() as apps:
        yield make


def value_of(job):
    with worker_for(job.app) as worker:
        worker.run_until_idle()
    return job.get(0)


def visit(task, day, **options):
    return task.call(day).options(id="visit-7", **options)


def test_the_id_of_a_revoked_job_can_be_used_again(define):
    echo = define()
    assert visit(echo, "monday", eta="1d").submit().revoke()
    other, again = echo.app.submit_many([echo.call("other"), visit(echo, "friday")])
    assert (other.created, again.created, value_of(again)) == (True, True, "friday")


@pytest.mark.parametrize("url", ["sqlite", "postgres"], indirect=True)
@pytest.mark.parametrize("policy", [{}, {"concurrency_key": "all"}], ids=["plain", "limited"])
def test_a_transaction_can_reuse_a_revoked_id(define, url, policy):
    echo = define(**policy)
    visit(echo, "monday", eta="1d").submit().revoke()
    connect = sqlite3.connect if url.startswith("sqlite") else psycopg.connect
    with closing(connect(url.removeprefix("sqlite:///"))) as connection, connection:
        echo.submit("other", connection=connection)
        again = visit(echo, "friday").submit(connection=connection)
    assert (again.created, value_of(again)) == (True, "friday")


@pytest.mark.parametrize("url", ["postgres"], indirect=True)
def test_a_snapshot_that_still_sees_the_revoked_job_does_not_lose_the_call(define, url):
    echo = define()
    visit(echo, "monday", eta="1d").submit().revoke()
    with psycopg.connect(url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        again = visit(echo, "friday").submit(connection=connection)
    assert value_of(again) == "friday"


@pytest.mark.parametrize("url", ["redis"], indirect=True)
@pytest.mark.parametrize("ttl", [60, 86_400])
def test_the_outbox_can_reuse_a_revoked_id(define, postgres_url, ttl):
    echo = define({"outbox": postgres_url}, result_ttl=ttl)
    with psycopg.connect(postgres_url) as connection:
        first = visit(echo, "monday", eta="1d").submit(connection=connection)
        connection.commit()
        assert first.revoke()
        echo.app._runtime.clock.advance(1)
        again = visit(echo, "friday").submit(connection=connection)
    assert (again.state, value_of(again)) == (JobState.QUEUED, "friday")


def test_a_reused_id_has_new_step_keys_that_outlast_retries_and_replays(define, url):
    app, keys = define().app, []

    def charge():
        keys.append(current_task().step_key)
        raise ConnectionError

    @app.task(retry=Retry(max_attempts=2, backoff="fixed", base=10))
    def pay(day):
        current_task().step("charge", charge)

    def in_transaction():
        connect = sqlite3.connect if url.startswith("sqlite") else psycopg.connect
        with closing(connect(url.removeprefix("sqlite:///"))) as connection, connection:
            call.submit(connection=connection)

    call = visit(pay, "monday")
    with worker_for(app) as worker:
        job = call.submit()
        for submit in (
            call.submit,
            in_transaction if url.startswith(("sqlite", "postgres")) else call.submit,
        ):
            worker.run_until_idle()
            assert job.revoke()
            submit()
        worker.advance(60)
        app.dead_letters.replay(job.id)
        worker.run_until_idle()
    assert (keys[0], len(set(keys))) == ("visit-7:step::1:charge", 3)
    assert keys[2:] == [keys[2]] * 3


def test_a_call_that_is_relayed_twice_stays_revoked(define):
    app = (echo := define()).app
    sealed = [app._runtime.seal(visit(echo, "monday"), app._runtime.clock.now())]
    enqueue_late(app.transport, sealed)
    app.result("visit-7").revoke()
    enqueue_late(app.transport, sealed)
    assert app.result("visit-7").state is JobState.REVOKED


def test_only_other_arguments_under_a_live_id_are_refused(define):
    echo = define()
    assert [visit(echo, "monday").submit().created for _ in range(2)] == [True, False]
    with pytest.raises(IdempotencyConflict, match="has another task or other arguments"):
        visit(echo, "friday").submit()
    with pytest.raises(IdempotencyConflict, match="Of the batch's 2 calls, 1 are stored"):
        echo.app.submit_many([echo.call("other"), visit(echo, "friday")])
    assert value_of(echo.app.result("visit-7")) == "monday"


def test_a_call_under_the_id_of_a_succeeded_job_is_refused(define):
    echo = define()
    assert value_of(visit(echo, "monday").submit()) == "monday"
    with pytest.raises(IdempotencyConflict, match="has already ended"):
        visit(echo, "friday").submit()


def test_the_id_of_a_revoked_job_that_still_runs_is_refused(define):
    echo = define()
    job = visit(echo, "monday").submit()
    echo.app.transport.reserve(Reservation(queues={"default": 1}, worker="w", lease=60, limit=1))
    job.revoke()
    with pytest.raises(IdempotencyConflict, match="has not stopped yet"):
        visit(echo, "friday").submit()


@pytest.mark.parametrize("url", ["memory"], indirect=True)
def test_neither_the_same_key_nor_a_workflow_reuses_a_revoked_id(define):
    echo = define()
    visit(echo, "monday", key="k").submit().revoke()
    assert visit(echo, "monday", key="k").submit().state is JobState.REVOKED
    with pytest.raises(IdempotencyConflict, match="a workflow cannot reuse its id"):
        group(visit(echo, "friday")).submit()


class Cipher:
    name, is_json = "cipher", False

    def __init__(self, nonce):
        self.nonce = nonce

    def encode(self, value):
        return self.nonce(8) + json.dumps(value, default=repr).encode()

    def decode(self, data):
        return json.loads(bytes(data)[8:])


@pytest.mark.parametrize("size", [1, 2000], ids=["inline", "offloaded"])
@pytest.mark.parametrize("is_old_key", [False, True], ids=["cipher", "stored by 0.3"])
@pytest.mark.rotate("url")
def test_a_key_compares_arguments_before_the_codec(define, tmp_path, size, is_old_key):
    echo = define({"payload_store": tmp_path.as_uri(), "offload_above": 1000}, codec="cipher")
    echo.app.add_codec(Cipher(bytes if is_old_key else os.urandom))
    with pytest.MonkeyPatch.context() as patch:
        if is_old_key:
            patch.setattr(EnvelopeBuilder, "_fingerprint", lambda *_: None)
        first = echo.submit("a" * size, key="k")
    assert echo.submit("a" * size, key="k").id == first.id
    with pytest.raises(IdempotencyConflict):
        echo.submit("b" * size, key="k")


@pytest.mark.parametrize("url", ["memory"], indirect=True)
def test_arguments_without_a_json_form_are_compared_as_encoded(define):
    echo = define(codec="cipher")
    echo.app.add_codec(Cipher(bytes))
    assert echo.submit(1j, key="k").id == echo.submit(1j, key="k").id
    with pytest.raises(IdempotencyConflict):
        echo.submit(2j, key="k")


@pytest.mark.parametrize("way", ["alone", "in one batch", "after a commit", "in order"])
def test_a_late_debounced_call_leaves_the_newer_arguments(define, way):
    app = (echo := define(unique="{{all}}", debounce=5)).app
    old = PreparedSubmit(app._runtime, [echo.call("old")])
    app._runtime.clock.advance(1)
    new = PreparedSubmit(app._runtime, [echo.call("new")])
    if way == "in one batch":
        answers = enqueue_late(app.transport, [*new.sealed, *old.sealed])
    elif way == "after a commit":
        answers = [*new.store(), *old.store()]
    else:
        first, second = (old, new) if way == "in order" else (new, old)
        answers = [*first.store(), *enqueue_late(app.transport, second.sealed)]
    (job_id,) = {each.job_id for each in answers}
    assert app.result(job_id).record.visible_at == app._runtime.clock.now() + 5
    app._runtime.clock.advance(5)
    assert value_of(app.result(job_id)) == "new"
