"""``celery doctor``, ``celery rollback``, and ``taskmq`` commands on kombu's lists."""

import json
import sys

import pytest
from tests import services
from tests.launcher import run_command
from tests.shim.known_tasks import known

from taskmq.records import Failure
from taskmq.transport import RetryLater

pytestmark = pytest.mark.integration


def taskmq(site, *words):
    program = site.program
    command = [sys.executable, "-m", "taskmq", *words]
    return run_command(
        command, cwd=program.folder, env=program.environment, check=True, preload="celery"
    ).stdout


@pytest.mark.parametrize("by_url", [False, True])
def test_taskmq_commands_cover_messages(site, by_url):
    where = ("--transport", site.url) if by_url else ("--app", "proj:app")
    app = site.app()
    for each in ("first", "second"):
        app.send_task("mark", ["hello"], task_id=each, queue="mail")
    (queue,) = json.loads(taskmq(site, "status", "--json", *where))["queues"]
    assert (queue["queue"], queue["ready"]) == ("mail", 2)
    shown = taskmq(site, "inspect", "first", *where)
    assert "QUEUED" in shown
    assert ("hello" in shown) != by_url, "no worker has declared the parameter's name"
    taskmq(site, "revoke", "first", *where)
    assert app.AsyncResult("first").state == "REVOKED"
    assert taskmq(site, "purge", "-q", "mail", "--yes", *where) == "2 jobs deleted\n"


def test_doctor_lists_the_differences_of_this_configuration(site):
    site.tasks("app.conf.update(broker_heartbeat=5, broker_transport_options={'visibilty': 1})")
    site.app().send_task("mark", [1])
    done = site.program.celery("-A", "proj", "doctor")
    assert done.returncode == 0, done.stdout + done.stderr
    for expected in (
        "where a taskmq worker serves",
        "broker_heartbeat",
        "visibilty",
        "1 ready",
        "proj.add",
    ):
        assert expected in done.stdout


def test_doctor_names_both_accepted_differences(site):
    report = site.program.celery("-A", "proj", "doctor").stdout
    assert "loses its broker connection" in report
    assert "deleting the Redis list does not" in report


@pytest.mark.parametrize("namespace", [None, "CELERY"])
def test_the_setting_that_doctor_names_gives_celerys_delivery(site, namespace):
    name = "CELERY_TASK_ACKS_LATE" if namespace else "task_acks_late"
    site.tasks(f"app.config_from_object('settings', namespace={namespace!r})")
    site.program.write("", "settings.py")
    assert f"set {name} = False" in site.program.celery("-A", "proj", "doctor").stdout
    site.program.write(f"{name} = False", "settings.py")
    report = site.program.celery("-A", "proj", "doctor").stdout
    assert "run again" not in report
    assert "run at most once" in report


def test_doctor_fails_without_showing_the_password(site, start_service):
    url = start_service(services.Redis, password="right").url.replace("right", "mistyped")  # noqa: S106
    done = site.program.celery("-A", "proj", "doctor", "--json", CELERY_BROKER_URL=url)
    errors = [each["subject"] for each in json.loads(done.stdout) if each["level"] == "error"]
    assert (done.returncode, errors) == (1, ["broker"])
    assert "mistyped" not in done.stdout + done.stderr


def test_rollback_returns_plain_delayed_and_retrying_jobs(site):
    app = site.app()
    app.send_task("mark", [1], task_id="delayed", countdown=3600, headers={"_tenant": "acme"})
    app.send_task("mark", [2], task_id="retrying", link_error=app.signature("alarm"))
    site.store(app).settle([RetryLater(site.reserve(app)[0], 60, Failure(type="E"))])
    site.native_app().send_task("mark", [3], task_id="native")
    app.send_task("mark", [4]).revoke()

    assert "Would return 3" in site.program.celery("-A", "proj", "rollback", "--dry-run").stdout
    assert len(site.queued()) == 1
    done = site.program.celery("-A", "proj", "rollback")
    assert done.returncode == 0, done.stdout + done.stderr
    retrying, delayed, native = messages = site.queued()
    assert [each["body"][0] for each in messages] == [[2], [1], [3]]
    assert [bool(each["headers"]["eta"]) for each in messages] == [True, True, False]
    assert delayed["headers"]["_tenant"] == "acme"
    assert retrying["headers"]["retries"] == 1
    assert retrying["body"][2]["errbacks"][0]["task"] == "alarm"
    assert native["headers"]["id"] == "native"
    assert site.store(app).get(["delayed", "retrying", "native"]) == [None] * 3


def test_rollback_names_unfinished_workflows_and_leaves_them(site):
    app = site.app()
    (known(app, "mark", [1]) | known(app, "mark")).delay()
    done = site.program.celery("-A", "proj", "rollback")
    assert done.returncode == 1
    assert "2 x mark" in done.stdout
    assert len(site.reserve(app)) == 1


def test_rollback_refuses_beside_a_live_worker_and_reclaims_from_a_killed_one(site):
    site.tasks("@app.task(name='hang')\ndef hang(): note('started'); __import__('time').sleep(600)")
    site.app().send_task("hang")
    worker = site.worker()
    site.notes(1)
    assert "still running" in site.program.celery("-A", "proj", "rollback").stderr
    worker.kill()
    assert site.program.celery("-A", "proj", "rollback").returncode == 0
    assert [each["headers"]["task"] for each in site.queued()] == ["hang"]
