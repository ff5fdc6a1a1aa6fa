"""Commands without the app mask positional secrets by the names that workers have declared."""

from contextlib import closing

import pytest

from celery import Celery
from taskmq import App, Config
from taskmq.admin.masking.declared_parameters import KIND
from taskmq.cli.main import main
from taskmq.jobs.documents import DocumentChange
from taskmq.plugins import open_transport
from taskmq.schedule import cron
from taskmq.scheduler import Schedules
from taskmq.worker import Worker

pytestmark = pytest.mark.integration

CALL = ("annabel", "correct-horse", "DE0123456")


def create_user(name, password, iban):
    raise ValueError(f"{name} with {password} and {iban}")


@pytest.fixture(params=["sqlite", "redis", "redis_without_lua", "postgres"])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/jobs.db"
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture
def app(url):
    with App(Config(transport=url, secret_names=("iban",))) as app:
        app.task(name="create_user")(create_user)
        yield app


@pytest.fixture
def shown(url, capsys):
    """Those of `CALL` that the commands print."""

    def run(*commands):
        capsys.readouterr()
        for command in commands:
            assert main([*command.split(), "--transport", url]) == 0
        output = capsys.readouterr().out
        assert "create_user" in output
        return [each for each in CALL if each in output]

    return run


def test_only_the_secrets_are_masked_once_a_worker_has_started(app, shown):
    job = app.call("create_user", *CALL).submit()
    Schedules(app).add(cron("create_user", "@yearly", name="yearly", args=CALL))
    commands = "jobs", "jobs --json", f"inspect {job.id}", "schedule list --json"
    assert shown(*commands) == []
    Worker(app).run_until_idle(60)
    assert shown(*commands, "dlq list", f"dlq show {job.id}") == ["annabel"]


def test_a_stub_does_not_replace_the_names(app, url, shown):
    Worker(app).run_until_idle(60)
    with App(Config(transport=url)) as other:
        other.task(name="create_user", queue="users")(lambda *args, **kwargs: None)
        Worker(other, queues=["other"]).run_until_idle(60)
    assert shown(f"inspect {app.call('create_user', *CALL).submit().id}") == ["annabel"]


def test_a_damaged_declaration_hides_the_values(app, url, shown):
    with closing(open_transport(url)) as store:
        change = DocumentChange(
            kind=KIND, name="create_user", data=b"{", revision="1", expected=None
        )
        store.write([change])
    assert shown(f"inspect {app.call('create_user', *CALL).submit().id}") == []


@pytest.mark.parametrize("url", ["sqlite", "redis"], indirect=True)
def test_a_celery_worker_declares_its_tasks_too(url, shown):
    with Celery(broker=url, set_as_current=False) as celery:
        celery.task(name="create_user", shared=False)(create_user).delay(*CALL[:2], "")
        Worker(celery._taskmq_engine(), queues=["other"]).run_until_idle(60)
        assert shown("jobs") == ["annabel"]
