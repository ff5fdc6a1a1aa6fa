"""The examples in ``docs/celery`` run, and its tables of settings are true.

An example's server URLs are replaced by those of the test's own servers. A fragment that uses
``app`` is added to the ``proj.py`` of the `program` fixture.
"""

from __future__ import annotations

import re
import shlex
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from tests.docs.pages import code_of
from tests.services import Redis, SentinelSet, free_port
from tests.waiting import wait_for

from taskmq.base.celery.settings import SETTINGS
from taskmq_celery.configuration.checks import NOT_USED

pytestmark = pytest.mark.integration

DOCS = Path(__file__).parents[3] / "docs" / "celery"
EXAMPLES = {
    "asyncio.md": {"python": 1, "sh": 1},
    "beat.md": {"python": 2, "sh": 1},
    "brokers.md": {"python": 3},
    "canvas.md": {"python": 1},
    "differences.md": {"python": 1},
    "getting-started.md": {"python": 3, "sh": 1},
    "redis.md": {"python": 3},
    "releases.md": {"python": 1},
    "results.md": {"python": 1},
    "settings.md": {"sh": 1},
    "steps.md": {"python": 1},
    "swap.md": {"text": 1, "python": 1, "sh": 1},
    "worker.md": {"sh": 1, "yaml": 1, "python": 1},
}
"""The number of blocks that the tests below run. A new example needs a test, and an entry here."""
READY = r" ready\.$"
ADD = "from proj import add; print(add.delay(2, 2).get(timeout=30))"


def blocks(page: str, language: str = "python") -> list[str]:
    return code_of(DOCS / page, language)


def start(program: Any, page: str, *more: str) -> Any:
    """Start the command of a page's shell block, after the block's exports."""
    (block,) = blocks(page, "sh")
    *exports, command = (shlex.split(line, comments=True) for line in block.splitlines())
    program.environment.update(assignment.split("=", 1) for _, assignment in exports)
    return program.python("-m", *command, *more)


def use_own_settings(program: Any) -> None:
    """The fixture's variables would override the servers that an example names."""
    del program.environment["CELERY_BROKER_URL"], program.environment["CELERY_RESULT_BACKEND"]


def with_url(code: str, example: str, url: str) -> str:
    assert f'"{example}"' in code
    return code.replace(f'"{example}"', repr(url))


def test_every_example_has_a_test() -> None:
    found = {}
    for page in DOCS.glob("*.md"):
        text = page.read_text()
        assert not re.search(r"\n\n {4}\S", re.sub(r"(?s)```.*?```", "", text)), page.name
        if languages := re.findall(r"^ *```(\w+)$", text, re.MULTILINE):
            found[page.name] = {each: languages.count(each) for each in languages}
    assert found == EXAMPLES


def test_the_bootstep_touches_its_file(program: Any) -> None:
    (step,) = blocks("worker.md")
    imports = "from pathlib import Path\nfrom celery import bootsteps\n"
    program.add_to_tasks(imports + step.replace("5.0", "0.01"))
    worker = program.ready_worker("-c", "1")
    worker.wait_until((program.folder / "alive").exists, "the file")
    assert worker.stop() == 0


def test_the_first_program_runs(program: Any) -> None:
    source, calls, _ = blocks("getting-started.md")
    program.write(source, "tasks.py")
    use_own_settings(program)
    start(program, "getting-started.md").wait_for(READY)
    answers = re.sub(r"^(\w.*get\(.*\))  # (\d+)$", r"assert \1 == \2", calls, flags=re.MULTILINE)
    assert answers.count("assert") == 2
    assert program.ask(f"{answers}\nprint(1)") == 1


def test_the_testing_example_runs(program: Any) -> None:
    source, _, testing = blocks("getting-started.md")
    program.write(source, "tasks.py")
    use_own_settings(program)
    assert program.ask(f"{testing}\nprint(result.result)") == 4


def test_the_steps_example_runs(program: Any) -> None:
    (source,) = blocks("steps.md")
    use_own_settings(program)
    assert program.ask(f"{source}\nprint(len(result.get()))") == 3


def test_the_async_task_fetches_a_page(program: Any, redis_url: str) -> None:
    (source,) = blocks("asyncio.md")
    program.write(with_url(source, "redis://localhost", redis_url))
    use_own_settings(program)
    program.environment["NO_PROXY"] = program.environment["no_proxy"] = "127.0.0.1"
    server = program.python("-m", "http.server", "--bind", "127.0.0.1", "0")
    server.wait_for(r"Serving HTTP")
    (url,) = re.findall(r"http://127\.0\.0\.1:\d+/", server.output)
    start(program, "asyncio.md", "-l", "INFO").wait_for(READY)
    assert program.ask(f"import asyncio, proj; print(asyncio.run(proj.check({url!r})))") == 200


def test_the_chord_runs(program: Any) -> None:
    (calls,) = blocks("canvas.md")
    program.add_to_tasks("@app.task\ndef total(numbers):\n    return sum(numbers)\n")
    start(program, "worker.md").wait_for(READY)
    assert program.ask(f"{calls}\nprint(1)") == 1


def test_the_result_reaches_the_backend(program: Any, redis_url: str) -> None:
    (source,) = blocks("results.md")
    settings, call = with_url(source, "redis://localhost/1", redis_url).split("\n\n")
    del program.environment["CELERY_RESULT_BACKEND"]
    program.add_to_tasks(settings)
    program.ready_worker("-P", "solo")
    stored = "len(app.backend.client.keys('celery-task-meta-*'))"
    assert program.ask(f"from proj import add, app\n{call}\nprint({stored})") == 1


def test_a_task_can_opt_out_of_redelivery(program: Any) -> None:
    (source,) = blocks("differences.md")
    program.add_to_tasks(source)
    assert program.ask("import json, proj; print(json.dumps(proj.charge.acks_late))") is False


@pytest.mark.parametrize("has_leader", [False, True])
def test_beat_sends_the_entry(program: Any, has_leader: bool) -> None:
    schedule, leader = blocks("beat.md")
    assert '"schedule": 60' in schedule
    program.add_to_tasks(schedule.replace(": 60", ": 0.1") + (leader if has_leader else ""))
    start(program, "beat.md").wait_for(r"Sending due task add \(proj\.add\)")


@pytest.mark.parametrize(
    ("setting", "command"), [("swap.md", "swap.md"), ("releases.md", "settings.md")]
)
def test_doctor_says_which_release_applies(program: Any, setting: str, command: str) -> None:
    def report(settings: str) -> str:
        program.add_to_tasks(settings)
        doctor = start(program, command)
        doctor.wait(30)
        assert doctor.exit_code() == 0
        return doctor.output

    (source,) = blocks(setting)
    assert "behaves as Celery 5.6" in report("")
    assert "behaves as Celery 5.4" in report(source)


def test_the_probes_answer(program: Any) -> None:
    (manifest,) = blocks("worker.md", "yaml")
    (command,) = re.findall(r"^command: \[(.*)\]$", manifest, re.MULTILINE)
    port = str(free_port())
    arguments = command.replace('"8080"', f"127.0.0.1:{port}").split(", ")
    program.python("-m", *arguments, "-l", "INFO").wait_for(READY)
    paths = set(re.findall(r"path: (/\w+), port: 8080", manifest))
    assert paths == {"/live", "/ready"}
    wait_for(lambda: all(status_of(int(port), path) == 200 for path in paths), "the probes")


def status_of(port: int, path: str) -> int:
    with closing(HTTPConnection("127.0.0.1", port, timeout=30)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def assert_a_task_runs(program: Any, settings: str) -> None:
    del program.environment["CELERY_BROKER_URL"]
    program.add_to_tasks(settings)
    program.ready_worker("-P", "solo", "--without-mingle")
    assert program.ask(ADD) == 4


def test_the_redis_url_works(program: Any, redis_url: str) -> None:
    broker, _, _ = blocks("redis.md")
    assert_a_task_runs(program, with_url(broker, "redis://localhost:6379/0", redis_url))


def test_the_tls_setting_works(program: Any, start_service: Any) -> None:
    server = start_service(Redis, tls=True)
    tls = with_url(blocks("redis.md")[1], "/etc/redis/ca.pem", str(server.certificate))
    assert_a_task_runs(program, f"app.conf.broker_url = {server.url!r}\n{tls}")


def test_the_option_for_replicas_works(program: Any, start_service: Any) -> None:
    options = (
        blocks("redis.md")[2] + 'app.conf.broker_transport_options["master_name"] = "mymaster"'
    )
    sentinels = start_service(SentinelSet).addresses
    url = ";".join(f"sentinel://{host}:{port}" for host, port in sentinels)
    assert_a_task_runs(program, f"app.conf.broker_url = {url!r}\n{options}")


def test_the_rabbitmq_settings_work(program: Any, rabbitmq_url: str) -> None:
    broker, timeout, _ = blocks("brokers.md")
    assert_a_task_runs(program, with_url(broker, "amqp://localhost", rabbitmq_url) + timeout)


def test_the_job_store_works(program: Any, rabbitmq_url: str, postgres_url: str) -> None:
    broker, _, store = blocks("brokers.md")
    settings = with_url(broker, "amqp://localhost", rabbitmq_url)
    settings += with_url(store, "postgresql://app@db/jobs", postgres_url)
    assert_a_task_runs(program, settings)


def test_every_ignored_setting_is_listed_with_its_reason() -> None:
    _, _, listed = (DOCS / "settings.md").read_text().partition("## Ignored settings")
    rows = dict(re.findall(r"^\| `(\w+)` \| (.*) \|$", listed, re.MULTILINE))
    assert rows == dict(NOT_USED)


def test_only_settings_that_exist_are_described() -> None:
    page = (DOCS / "settings.md").read_text()
    for name in re.findall(r"^\| `(\w+)`", page, re.MULTILINE):
        assert name in SETTINGS
