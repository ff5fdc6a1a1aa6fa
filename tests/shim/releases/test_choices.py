"""Each choice of `taskmq_replaces`: one program on Celery 5.6 and 5.7, and on the shim as each."""

import json
from collections import defaultdict
from pathlib import Path

import pytest
from tests.real_celery import CELERY_5_6, CELERY_5_7, celery_folder

HERE = Path(__file__).parent
HOOKS = ["after_return", "on_failure", "task_failure"]

# What each program sees on Celery 5.6, and on Celery 5.7.
LOCAL = {
    "old names under a namespace": ([False, 10], [True, 3]),
    "constructor or source": ("memory://source", "memory://"),
    "assignment or source": ("Asia/Tokyo", "Europe/Paris"),
    "prefixed assignment": ("America/Lima", "America/Lima"),
    "namespace with an underscore": ("Asia/Tokyo", "Asia/Tokyo"),
    "old names set beside a namespace": (["early", False], ["early", True]),
    "old names set beside new names": (["early", False], ["early", True]),
    "old names set beside old names": (["early", True], ["early", True]),
    "exclusive control queue": (False, True),
    "queue of a map": ("celery", "maps"),
    "retry_policy is given": (False, True),
    "eager chain after Ignore": (["after Ignore"], []),
    "eager chain with a link": (["a", "link", "b", "link"], ["a", "b", "link"]),
    "eager chain with an empty group": (["a", "b", []], ["a", "b", None]),
    "one method of two instances": (1, 2),
    "hours to nine by nowfun": (1, 10),
    "hours of a day in spring": (23, 24),
}
WITH_WORKER = {
    "limits in the message": ([None, None], [600, 500]),
    "own limit below the global soft one": ("ran", "ran"),
    "send_task ignores its result": (False, True),
    "send_task priority": ([0], [3]),
    "empty group between": ([[]], [[1]]),
    "empty group first": ([[]], []),
    "empty group last": ([], [2]),
    "empty group after a group": ([[]], [[[1], [2]]]),
    "empty group with |": ([[]], [[2]]),
    "call header": ([False], [True]),
    "call body": ([True], [False]),
    "set header": ([True], [True]),
    "set body": ([True], [False]),
    "chain header": ([False], [True]),
    "chain body": ([True], [False]),
    "members": ([], ["errback"]),
    "group": (["errback"], ["errback"]),
    "success": (
        ["after_return", "task_success, runtime: False"],
        ["after_return", "task_success, runtime: True"],
    ),
    "bad hook": (
        ["errback", "on_failure", "task_failure"],
        ["after_return", "task_success, runtime: True"],
    ),
    "reject": ([], ["errback", "task_failure"]),
    "state after Reject": ("PENDING", "FAILURE"),
    "hard limit": (["errback", "task_failure"], sorted(["errback", *HOOKS])),
    "keyword": (["errback KeyError"], ["errback KeyError"]),
    "revoked while running": ("REVOKED", "PENDING"),
    "process sender": ([False], [True]),
}
ONLY_ON_5_7 = {
    "own limit below the global soft one": "refused",
    "send_task ignores its result": False,  # its worker stores none, so a wait never ends
}
ON_THE_SHIM = {
    "5.6": ({"TASKMQ_REPLACES": "5.6"}, 0),
    "5.7": ({"TASKMQ_REPLACES": "5.7"}, 1),
    "unset": ({"TASKMQ_REPLACES": ""}, 0),
}


def expected(table, column):
    return {name: values[column] for name, values in table.items()}


def run_locally(launcher, env):
    done = launcher.run_python(HERE / "local_program.py", env=env, check=True)
    return json.loads(done.stdout)


def run_with_worker(launcher, env):
    launcher.write((HERE / "worker_program.py").read_text(), "program.py")
    options = ["-c", "2", "-l", "INFO", "--without-mingle", "--time-limit", "900"]
    worker = launcher.python("-m", "celery", "-A", "program", "worker", *options, env=env)
    worker.wait_for(r" ready\.")
    done = launcher.run_python("program.py", env=env, timeout=240)
    assert done.returncode == 0, done.stderr + worker.output
    worker.stop()
    notes = defaultdict(set)
    for subject, text in map(json.loads, launcher.lines("notes")):
        notes[subject].add(text)
    seen = json.loads(done.stdout)
    seen |= {name: sorted(notes[name]) for name in WITH_WORKER.keys() - seen.keys()}
    return seen


@pytest.mark.extended_cases("5.7.0-*")
@pytest.mark.parametrize(("release", "column"), [(CELERY_5_6, 0), (CELERY_5_7, 1)])
def test_celery_does_what_the_table_of_local_choices_says(launcher, release, column):
    seen = run_locally(launcher, {"PYTHONPATH": str(celery_folder(release))})
    assert seen == expected(LOCAL, column)


@pytest.mark.parametrize("replaces", ON_THE_SHIM)
def test_the_shim_follows_the_named_release_without_a_worker(launcher, replaces):
    env, column = ON_THE_SHIM[replaces]
    seen = run_locally(launcher, env)
    assert seen == expected(LOCAL, column)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("release", "column"),
    [(CELERY_5_6, 0), pytest.param(CELERY_5_7, 1, marks=pytest.mark.extended)],
)
def test_celery_does_what_the_table_of_worker_choices_says(launcher, redis_url, release, column):
    env = {"PYTHONPATH": str(celery_folder(release)), "BROKER": redis_url, "BACKEND": redis_url}
    seen = run_with_worker(launcher, env)
    assert seen == expected(WITH_WORKER, column) | (ONLY_ON_5_7 if column else {})


@pytest.mark.parametrize(
    ("replaces", "broker", "wire"),
    [
        ("5.7", "redis", "auto"),
        ("5.6", "rabbitmq", "auto"),
        ("unset", "redis", "auto"),
        pytest.param("5.6", "redis", "celery", marks=pytest.mark.extended),
        pytest.param("5.7", "redis", "celery", marks=pytest.mark.extended),
    ],
)
def test_the_shim_follows_the_named_release_with_a_worker(
    launcher, request, redis_url, replaces, broker, wire
):
    env, column = ON_THE_SHIM[replaces]
    url = request.getfixturevalue(f"{broker}_url")
    env = {**env, "BROKER": url, "BACKEND": redis_url, "TASKMQ_WIRE": wire}
    seen = run_with_worker(launcher, env)
    assert seen == expected(WITH_WORKER, column)


STORED_FORMATS = """
    import json
    from celery import Celery
    from kombu.utils.encoding import bytes_to_str

    seen = []
    for prefix in "shop", "shop:", "shop/":
        app = Celery(backend="cache+memory://")
        app.conf.timezone = "Asia/Tokyo"
        app.conf.result_backend_transport_options = {"global_keyprefix": prefix}
        seen.append(bytes_to_str(app.backend.get_key_for_task("id")))
    app.backend.mark_as_done("id", 1)
    seen.append(str(app.AsyncResult("id").date_done.utcoffset()))

    @app.task(bind=True)
    def nested(self, depth):
        return nested(depth - 1) if depth else self.request.id

    seen.append(nested.apply([1], task_id="outer").get())
    print(json.dumps(seen))
"""


@pytest.mark.extended_cases("5.6.3")
@pytest.mark.parametrize(
    "release",
    [
        "5.3.6",
        pytest.param("5.4.0", marks=pytest.mark.extended),
        pytest.param("5.5.3", marks=pytest.mark.extended),
        CELERY_5_6,
    ],
)
def test_keys_dates_and_nested_requests_are_those_of_the_exact_release(launcher, release):
    theirs = launcher.ask(STORED_FORMATS, env={"PYTHONPATH": str(celery_folder(release))})
    assert launcher.ask(STORED_FORMATS, env={"TASKMQ_REPLACES": release}) == theirs
