"""Django's tests do not reach the project's store, and schedules follow its time zone."""

import pytest

from taskmq import App, Config

SUBMIT = """
import django
django.setup()
from django.core.mail import get_connection
from django.test.utils import setup_test_environment, teardown_test_environment
from isolated_tests import app, erase, note
"""


def jobs_in(project, file):
    with App(Config(transport=f"sqlite:///{project.folder / file}")) as app:
        return len(list(app.jobs()))


def run(project, code):
    done = project.run("-c", SUBMIT + code)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.parametrize("options", [[], ["--reverse"], ["--parallel", "2"]])
def test_the_runner_leaves_the_real_store_empty(project, options):
    project.manage("test", "isolated_tests", *options)
    assert [jobs_in(project, f"{name}.db") for name in ("jobs", "plain", "named")] == [0, 0, 2]


def test_an_open_store_is_left_for_the_test_run_and_used_again_after_it(project):
    code = """
for task in (erase, note):
    task.delay(1)
    setup_test_environment()
    task.delay(2), task.submit_many([(3,)])
    teardown_test_environment()
    task.delay(4)
"""
    run(project, code)
    assert (jobs_in(project, "jobs.db"), jobs_in(project, "plain.db")) == (2, 2)


def test_the_next_test_starts_empty_if_the_store_was_the_apps_first_use(project):
    code = """
import os
setup_test_environment()
app.transport, erase.delay(1)
os.environ["PYTEST_CURRENT_TEST"] = "next (call)"
print(len(list(app.jobs())))
"""
    assert run(project, code) == ["0"]


def test_the_real_spool_outbox_and_payloads_are_not_used(project):
    stores = {"SPOOL": "spool.db", "OUTBOX": "sqlite:///shop.db", "OFFLOAD_ABOVE": 10}
    payloads = project.folder / "payloads"
    project.configure(
        TASKMQ={"TRANSPORT": "sqlite:///jobs.db", "PAYLOAD_STORE": payloads.as_uri(), **stores}
    )
    code = (
        "app.config\nsetup_test_environment()\nerase.delay('x' * 99)\nprint(app.spool, app.outbox)"
    )
    assert run(project, code) == ["None", "None"]
    assert not payloads.exists()


def test_the_test_setting_names_a_store(project):
    test = {"TRANSPORT": "sqlite:///test.db"}
    project.configure(TASKMQ={"TRANSPORT": "sqlite:///jobs.db", "TEST": test})
    run(project, "erase.delay(1)\nsetup_test_environment()\nerase.submit_many([(2,), (3,)])")
    assert (jobs_in(project, "jobs.db"), jobs_in(project, "test.db")) == (1, 2)


def test_the_test_setting_can_turn_eager_mode_on(project):
    project.configure(TASKMQ={"TRANSPORT": "sqlite:///jobs.db", "TEST": {"EAGER": True}})
    assert run(project, "app.config\nsetup_test_environment()\nprint(erase.delay(7).get(0))") == [
        "7"
    ]


def test_a_mistake_in_the_test_setting_fails_the_system_check(project):
    project.configure(TASKMQ={"TRANSPORT": "sqlite:///jobs.db", "TEST": {"TRANSPRT": "memory://"}})
    assert "['TEST'] has an unknown key 'TRANSPRT'" in project.run("manage.py", "check").stderr


def test_the_in_memory_mail_backend_is_no_test_run(project):
    run(project, "get_connection('django.core.mail.backends.locmem.EmailBackend')\nerase.delay(1)")
    assert jobs_in(project, "jobs.db") == 1


@pytest.mark.parametrize(("own", "zone"), [({}, "Asia/Tokyo"), ({"TIMEZONE": "UTC"}, "UTC")])
def test_schedules_follow_time_zone_unless_the_app_names_one(project, own, zone):
    project.configure(TIME_ZONE="Asia/Tokyo", TASKMQ={"TRANSPORT": "memory://", **own})
    code = "from taskmq.schedule import cron\napp.schedule(cron(erase, '0 9 * * *', args=[1]))\n"
    assert run(project, code + "print(app.schedules[0].rule.tz)") == [zone]
