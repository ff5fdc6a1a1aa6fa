"""A worker runs on the driver versions that Celery 5.4 deployments pin."""

import pytest
from tests.install.sandbox import Sandbox
from tests.launcher import Process

pytestmark = [pytest.mark.integration, pytest.mark.slow]

OLDEST = ("redis==4.5.2", "kombu==5.3.4", "billiard==4.2.0")
TASKS = """
from celery import Celery, chord

app = Celery("tasks", broker={broker!r}, backend={backend!r})

@app.task(bind=True)
def double(self, number):
    if not self.request.retries:
        raise self.retry(countdown=0.1)
    return 2 * number

@app.task
def total(numbers):
    return sum(numbers)

def main():
    print(double.delay(4).get(timeout=60))
    print(chord([double.s(1), double.s(2)])(total.s()).get(timeout=60))
    print(len(app.control.ping(limit=1, timeout=60)))
"""


@pytest.fixture(scope="module")
def sandbox(tmp_path_factory, sources):
    made = Sandbox(tmp_path_factory.mktemp("oldest"))
    made.install("uv", f"{sources['wheel'][0]}[redis]", *OLDEST)
    return made


@pytest.mark.parametrize("broker", ["redis_url", "rabbitmq_url"])
def test_tasks_chords_and_remote_control(sandbox, redis_url, request, broker):
    program = TASKS.format(broker=request.getfixturevalue(broker), backend=redis_url)
    (sandbox.folder / "tasks.py").write_text(program)
    sandbox.variables["HOME"] = str(sandbox.folder)
    command = [sandbox.bin / "celery", "-A", "tasks", "worker", "--concurrency", "1"]
    with Process(command, cwd=sandbox.folder, env=sandbox.variables) as worker:
        output = sandbox.run(sandbox.bin / "python", "-c", "import tasks; tasks.main()")
        worker.stop()
    assert output.split() == ["8", "6", "1"]
