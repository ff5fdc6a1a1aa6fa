"""An edit is checked before anything changes, and a parked job can be edited."""

import datetime

import pytest
from tests.waiting import wait_for

from taskmq import App, Config, JobState
from taskmq.cli.main import main
from taskmq.errors import ConfigError
from taskmq.testing import worker_for
from taskmq.workflow import Workflow

pytestmark = pytest.mark.rotate("each_store")


@pytest.fixture
def app(each_store):
    with App(Config(transport=each_store)) as made:

        @made.task(name="mail", queue="email")
        def mail(to: str, on: datetime.date | None = None, password=None):
            return 1 / ("@" in to)

        made.task(name="echo")(lambda value=None: value)
        yield made


def work(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def dead_letter(app):
    job = app.tasks["mail"].delay("nobody")
    work(app)
    return job


def parked(app, **options):
    """Sent by a process that has an earlier version of the task."""
    with App(Config(transport=app.config.transport)) as old:
        mail = old.task(name="mail", queue="email")(lambda address: None)
        return mail.options(**options).delay(address="a@example.org").id


@pytest.mark.parametrize(
    ("edit", "error"),
    [
        ({"args": []}, "missing a required argument: 'to'"),
        ({"kwargs": {"onn": None}}, "unexpected keyword argument 'onn'"),
        ({"kwargs": {"on": "soon"}}, "'on'"),
        ({"queue": "emial"}, "did you mean 'email'"),
    ],
)
def test_an_edit_that_could_not_run_changes_nothing(app, edit, error):
    job = dead_letter(app)
    before = job.record
    with pytest.raises(ConfigError, match=error):
        app.dead_letters.replay(job.id, **edit)
    assert job.record == before
    app.dead_letters.replay(job.id, args=["a@example.org"], kwargs={"on": "2030-01-31"})
    work(app)
    assert job.get() == 1


@pytest.mark.parametrize("each_store", ["sqlite", "postgres"], indirect=True)
def test_a_command_without_the_app_checks_with_the_workers_signature(app, run_worker, capsys):
    run_worker(app)
    job = app.tasks["mail"].delay("nobody")
    wait_for(job.failed)
    replay = ["dlq", "replay", job.id, "--transport", app.config.transport]
    assert main([*replay, "--kwargs", '{"onn": null}']) == 2
    assert "It takes (to, on, password)" in capsys.readouterr().err
    assert main([*replay, "--args", '["a@example.org"]']) == 0
    assert job.get(30) == 1


def test_the_inputs_of_a_workflows_node_count_as_arguments(app):
    flow = Workflow("flow")
    flow.add(app.tasks["mail"], flow.add(app.tasks["echo"], "nobody"))
    flow.submit()
    work(app)
    (letter,) = app.dead_letters.list()
    with pytest.raises(ConfigError, match="multiple values"):
        app.dead_letters.replay(letter.id, kwargs={"to": "a@example.org"})
    app.dead_letters.replay(letter.id, kwargs={"on": None})
    assert app.result(letter.id).state is JobState.QUEUED


@pytest.mark.parametrize("each_store", ["sqlite", "redis", "postgres"], indirect=True)
def test_a_parked_job_is_edited_beside_a_live_worker_and_keeps_its_dependents(app, run_worker):
    run_worker(app)
    job = app.result(parked(app))
    later = app.tasks["echo"].options(after=[job.id]).delay("later")
    wait_for(lambda: job.record.parked_reason)
    for edit in ({}, {"kwargs": {"adress": "a@example.org"}}):
        with pytest.raises(ConfigError):
            app.dead_letters.replay(job.id, **edit)
    app.dead_letters.replay(job.id, kwargs={"to": "a@example.org"})
    assert (job.get(30), later.get(30)) == (1, "later")


@pytest.mark.parametrize("each_store", ["sqlite"], indirect=True)
def test_a_parked_job_that_cannot_be_taken_stays(app):
    job = app.result(parked(app))
    work(app)
    app.pause("email")
    before = job.record
    with pytest.raises(ConfigError, match="resume its queue"):
        app.dead_letters.replay(job.id, kwargs={"to": "a@example.org"})
    assert job.record == before
