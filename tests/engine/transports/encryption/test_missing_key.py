"""A process without the key loses nothing, and says what it lacks."""

import sqlite3
import time
from contextlib import closing

import pytest
from starlette.testclient import TestClient
from tests.engine.transports.encryption.keys import NEW, OLD, OTHER, every_store, work

from taskmq import JobState, current_task
from taskmq.cli.main import main
from taskmq.client.optional_stores import make_cipher
from taskmq.codec import Payload
from taskmq.errors import DecryptionError, RemoteError, TransportUnavailable
from taskmq.jobs.envelope import Sealed, load
from taskmq.payloads.sweep import sweep
from taskmq.schedule import every
from taskmq.scheduler import Scheduler, Schedules
from taskmq.transport import Ack, Reservation
from taskmq.web import create_app
from taskmq.worker.store.outcome_journal import OutcomeJournal
from taskmq.workflow import Workflow

pytestmark = pytest.mark.integration

MASKED = "hunter2"
lacking = pytest.mark.parametrize("keys", [(), (OTHER,)], ids=["no key", "wrong key"])


def fail(card, password=""):
    current_task().progress("PROGRESS", card)
    current_task().step("check", str, card)
    raise ValueError(f"{card} {password}")


def dead_letter(app):
    job = app.task(name="fail")(fail).delay("PLANTED", password=MASKED)
    work(app)
    return job


def assert_parked(job):
    record = job.record
    assert (record.parked_reason, record.attempt, record.failure) == ("undecryptable", 1, None)


@every_store
@lacking
def test_a_worker_parks_the_job(app_with, keys):
    app, other = app_with(NEW), app_with(*keys)
    job = app.call("echo", 1).submit()
    work(other)
    assert_parked(job)
    work(app)
    assert job.get(0) == 1
    assert other.result(job.id).state is JobState.SUCCEEDED
    with pytest.raises(DecryptionError, match="add the key to encryption_keys"):
        other.result(job.id).get(0)


@lacking
@pytest.mark.parametrize("encrypted", ["step", "signal"])
def test_a_plain_job_is_parked_for_an_encrypted_record(app_with, keys, encrypted):
    app, plain, other, runs = app_with(NEW), app_with(), app_with(*keys), []

    def pay():
        current_task().step("charge", runs.append, 1)
        return current_task().wait_for("go")

    for each in (app, plain, other):
        each.task(name="pay")(pay)
    job = plain.call("pay").submit()
    runner, sender = (app, plain) if encrypted == "step" else (plain, app)
    work(runner)
    sender.result(job.id).signal("go", 2)
    work(other)
    assert_parked(job)
    work(app)
    assert (app.result(job.id).get(0), runs) == (2, [1])


@lacking
@pytest.mark.parametrize("task", ["echo", "fail"])
def test_a_plain_job_is_parked_for_an_encrypted_input(app_with, keys, task):
    app, plain = app_with(NEW), app_with()
    app.task(name="fail")(fail)
    flow = Workflow("plain", on_failure="continue")
    flow.add(plain.call("echo", flow.add(plain.call(task, "PLANTED"))).options(queue="later"))
    run = flow.submit(plain)
    work(app)
    work(app_with(*keys, default_queue="later"))
    assert plain.transport.stats(["later"])[0].parked == 1
    work(app_with(NEW, default_queue="later"))
    assert "PLANTED" in str(app.result(run.plan.result).get(0))


@pytest.mark.parametrize(("old", "new"), [(b":gAAAA", b":gAAAB"), (b'"echo"', b'"other"')])
def test_a_tampered_job_is_parked(app_with, old, new):
    app, plain = app_with(NEW), app_with()
    app.task(name="other")(lambda value: value)
    job = app.call("echo", 1).submit()
    data = plain.result(job.id).record.envelope.replace(old, new)
    plain.transport.purge("default")
    plain.transport.enqueue([Sealed(load(data), data)])
    work(app)
    assert_parked(job)


@lacking
def test_a_dead_letter_is_replayed_and_revoked_but_not_edited(app_with, keys):
    app, other = app_with(NEW), app_with(*keys)
    job = dead_letter(app)
    with pytest.raises(RemoteError, match=r"ValueError.*add the key"):
        other.result(job.id).get(0)
    with pytest.raises(DecryptionError):
        other.dead_letters.replay(job.id, args=["plain"], kwargs={})
    other.dead_letters.replay(job.id, queue="later")
    envelope = load(job.record.envelope)
    assert (envelope.queue, app.arguments_of(envelope)[0]) == ("later", ["PLANTED"])
    assert other.result(job.id).revoke()


@pytest.mark.parametrize("keys", [(), (NEW,)], ids=["no key", "key"])
@pytest.mark.parametrize("store", ["sqlite", "redis"])
def test_pages_and_commands(app_with, url, keys, capsys, monkeypatch):
    app = app_with(NEW)
    job, flow = dead_letter(app), Workflow("PLANTED")
    flow.add(app.tasks["echo"], 1)
    run, waiting = flow.submit(app), app.call("echo", 1).submit()
    Schedules(app).add(every("echo", seconds=60, args=["PLANTED"], name="s"))
    monkeypatch.setenv("TASKMQ_ENCRYPTION_KEYS", ",".join(keys))
    monkeypatch.setenv("TASKMQ_TRANSPORT", url)
    texts = {}
    for command in (f"inspect {job.id}", f"dlq show {job.id}", "dlq list", "jobs", "workflow list"):
        assert main(command.split()) == 0
        texts[command] = capsys.readouterr().out
    assert (main(["signal", waiting.id, "go"]) == 0) is bool(keys)
    assert main(["status", "--json"]) == 0
    assert NEW not in capsys.readouterr().out
    site = create_app(app_with(*keys), allow_submit=True)
    with TestClient(site, "http://localhost", client=("127.0.0.1", 1)) as client:
        for path in ("/jobs", f"/jobs/{job.id}", f"/workflows/{run.id}"):
            texts[path] = client.get(path).raise_for_status().text
        client.get("/schedules").raise_for_status()
        for action, fields in (
            ("submit", {"task": "echo", "args": [1]}),
            ("signal", {"id": waiting.id, "name": "go"}),
        ):
            answer = client.post(f"/api/jobs/{action}", json=fields)
            assert answer.is_success if keys else "as plaintext" in answer.text, answer.text
    for where, text in texts.items():
        assert ("PLANTED" in text, "encrypted" in text) == (bool(keys), not keys), where
        assert MASKED not in text, where
        assert "gAAAA" not in text, where


@lacking
def test_a_sweep_keeps_the_payload_of_an_unreadable_reference(app_with, keys, tmp_path):
    app = app_with(NEW, payload_store=f"file://{tmp_path}", offload_above=10)
    task = app.task(name="d", unique="{{all}}", debounce=60)(lambda value: value)
    task.delay("a" * 50)
    job = task.delay("b" * 50)
    report = sweep(app_with(*keys).transport, app._runtime.offload.store, now=time.time() + 7200)
    assert (report.kept, report.deleted) == (2, 0)
    assert app.arguments_of(load(job.record.envelope))[0] == ["b" * 50]


@lacking
@pytest.mark.parametrize("backlog", ["spool", "outbox"])
def test_a_job_with_a_key_waits_in_its_backlog(app_with, keys, backlog, tmp_path):
    first = app_with(OLD).call("echo", 1).options(key="a").submit()
    path = tmp_path / "backlog.db"
    setting = {backlog: str(path) if backlog == "spool" else f"sqlite:///{path}"}
    nowhere = f"unix://{tmp_path}/none.sock"
    with app_with(NEW, OLD, transport=nowhere, publish_timeout=0.05, **setting) as producer:
        call = producer.call("echo", 1).options(key="a")
        with closing(sqlite3.connect(path)) as connection, connection:
            job = call.submit(connection=connection if backlog == "outbox" else None)
    with pytest.raises(TransportUnavailable, match="add its key"):
        getattr(app_with(*keys, **setting), backlog).flush()
    app = app_with(NEW, OLD, **setting)
    getattr(app, backlog).flush()
    assert app.result(job.id).record.id == first.id


@lacking
def test_the_outcome_journal_waits_for_the_key(app_with, keys):
    app, other = app_with(NEW), app_with(*keys)
    job = app.call("echo", 1).submit()
    wanted = Reservation(queues={"default": 1}, worker="w", lease=60, limit=1)
    writer, stranger, reader = (
        OutcomeJournal(each.transport, make_cipher(each.config)) for each in (app, other, app)
    )
    writer.save([Ack(app.transport.reserve(wanted)[0], Payload("json", b"7"))])
    stranger.replay()
    assert writer.path.read_bytes().startswith(b"taskmq-encrypted:")
    reader.replay()
    assert job.get(0) == 7


@lacking
def test_a_scheduler_leaves_an_encrypted_schedule_to_another(app_with, keys):
    app, other = app_with(NEW), app_with(*keys)
    for each in (app, other):
        each.schedule(every("echo", seconds=60, args=[1]))
    Scheduler(app).run_once()
    stored = other.transport.documents("schedule")
    Scheduler(other).step()
    assert other.transport.documents("schedule") == stored
    assert Scheduler(app).run_once()
