"""With keep_arguments, a succeeded job's arguments stay with the job, within the bound."""

import pytest
import redis
from tests.waiting import PATIENCE

from taskmq import JobState, current_task
from taskmq.cli.main import main
from taskmq.errors import DecodeError
from taskmq.jobs.envelope import has_arguments, load
from taskmq.transport import Ack, Reservation
from taskmq.worker import Worker

pytestmark = pytest.mark.rotate("url")


@pytest.fixture(params=["memory", "sqlite", "redis", "redis_without_lua", "postgres", "rabbitmq"])
def url(request, tmp_path):
    sqlite = f"sqlite:///{tmp_path}/jobs.db"
    if request.param in ("memory", "sqlite"):
        return "memory://" if request.param == "memory" else sqlite
    url = request.getfixturevalue(f"{request.param}_url")
    return (
        f"{url}{'&' if '?' in url else '?'}state={sqlite}" if request.param == "rabbitmq" else url
    )


@pytest.fixture
def billing(make_app):
    def made(url, **settings):
        app = make_app(url, **{"pool": "solo", "keep_arguments": 3000, **settings})

        @app.task(name="bill")
        def bill(customer, note="", token=None):
            return f"billed with {token}"

        return app, bill

    return made


def run(app):
    Worker(app).run_until_idle(PATIENCE)


def found(client, text):
    return [job["id"] for job in client.get("/api/jobs", params={"argument": text}).json()["jobs"]]


@pytest.mark.pairs("url", "note", "count")
@pytest.mark.parametrize("count", [1, 40], ids=["alone", "in a batch"])
@pytest.mark.parametrize("note", ["", "n" * 2500], ids=["small", "large"])
def test_a_success_keeps_the_envelope_that_was_submitted(url, billing, count, note):
    app, bill = billing(url, prefetch=50)
    ids = [each.id for each in app.submit_many([bill.call(n, note) for n in range(count)])]
    before = [job.envelope for job in app.transport.get(ids)]
    run(app)
    jobs = app.transport.get(ids)
    assert {job.state for job in jobs} == {JobState.SUCCEEDED}
    assert [job.envelope for job in jobs] == before
    assert app.arguments_of(load(jobs[-1].envelope)) == ([count - 1, note], {})


def test_one_exchange_keeps_only_the_envelopes_that_its_acks_bring(url, billing):
    app, bill = billing(url)
    ids = [each.id for each in app.submit_many([bill.call(n) for n in range(40)])]
    wanted, taken = Reservation(queues={"default": 1}, worker="w", lease=60, limit=40), []
    while len(taken) < 40:
        taken += app.transport.reserve(wanted)
    kept = {each.job_id: each.envelope if n % 2 else b"" for n, each in enumerate(taken)}
    app.transport.settle([Ack(each, envelope=kept[each.job_id]) for each in taken])
    assert {job.id: job.envelope for job in app.transport.get(ids)} == kept


def test_a_job_that_adds_jobs_or_was_retried_keeps_its_arguments(url, billing):
    app, bill = billing(url)

    @app.task(name="split")
    def split(customer):
        if current_task().attempt == 1:
            raise current_task().retry(delay=0)
        return current_task().extend(bill.call(customer))

    job = split.delay(42)
    run(app)
    assert job.record.state is JobState.SUCCEEDED
    assert bytes(load(job.record.envelope).args) == b"[42]"


def test_nothing_is_kept_by_default(url, billing):
    app, bill = billing(url, keep_arguments=0)
    job = bill.delay(42)
    run(app)
    assert (job.record.state, job.record.envelope) == (JobState.SUCCEEDED, b"")


def test_the_arguments_are_deleted_with_the_job(redis_url, billing):

    app, bill = billing(redis_url)
    kept, brief = bill.delay(42), bill.call(43).options(result_ttl=0).submit()
    run(app)
    assert kept.record.envelope
    assert brief.record is None
    kept.forget()
    with redis.Redis.from_url(redis_url) as client:
        assert client.keys("*envelopes") == []


def test_kept_arguments_are_shown_and_searched_with_secrets_masked(url, billing, dashboard, capsys):
    app, bill = billing(url)
    job, _ = bill.delay(42, token="plum-7731"), bill.delay(7)  # noqa: S106
    run(app)
    client = dashboard(app)
    assert (found(client, "[42]"), found(client, "plum")) == ([job.id], [])
    page = client.get(f"/api/jobs/{job.id}").json()["job"]
    assert page["arguments"] == "42, token='***'"
    assert page["result"]["text"] == '"billed with ***"'
    assert main(["inspect", job.id, "--app", "shop"], app=app) == 0
    shown = capsys.readouterr().out
    assert "[42]" in shown
    assert "plum" not in shown


def test_arguments_over_the_bound_can_be_searched_but_never_run(url, billing, dashboard):
    app, bill = billing(url, keep_arguments=100)
    job = bill.delay({"id": 4242, "text": "t" * 500}, note="n" * 500)
    run(app)
    envelope, client = load(job.record.envelope), dashboard(app)
    assert len(bytes(envelope.args) + bytes(envelope.kwargs)) <= 100
    assert found(client, '"id": 4242') == [job.id]
    assert "Shortened" in client.get(f"/api/jobs/{job.id}").json()["job"]["args"]["note"]
    assert not has_arguments(envelope)
    with pytest.raises(DecodeError, match="too large to keep"):
        app.arguments_of(envelope)


@pytest.mark.parametrize("settings", [{"keep_arguments": 3}, {"offload_above": 10}])
def test_a_job_succeeds_although_nothing_can_be_kept(billing, tmp_path, settings):
    app, bill = billing("memory://", payload_store=f"file://{tmp_path}/payloads", **settings)
    job = bill.delay(42, "n" * 100)
    run(app)
    assert (job.record.state, job.record.envelope) == (JobState.SUCCEEDED, b"")
