"""The runbook's install leaves a working application, with the drivers of each release's day."""

import re
from pathlib import Path

import pytest
from tests.launcher import Process

pytestmark = [pytest.mark.integration, pytest.mark.slow]

RUNBOOK = Path(__file__).parents[2] / "docs" / "celery" / "swap.md"
DRIVERS = {
    "5.2.7": ("kombu==5.2.4", "redis==4.6.0"),
    "5.3.6": ("kombu==5.3.4", "redis==5.0.1"),
    "5.4.0": ("kombu==5.4.2", "redis==5.2.1"),
    "5.5.3": ("kombu==5.5.4", "redis==5.2.1"),
    "5.6.3": ("kombu==5.6.2", "redis==7.4.1"),  # above the limit of kombu[redis]
}
CASES = [
    pytest.param(*case, marks=() if case == ("uv", "5.2.7", ()) else pytest.mark.extended)
    for case in (
        *((installer, release, ()) for installer in ("uv", "pip") for release in DRIVERS),
        ("uv", "5.2.7", ("kombu<5.7",)),
    )
]
TASKS = """
from celery import Celery

app = Celery("tasks", broker={url!r}, backend={url!r})

@app.task
def double(number):
    return 2 * number
"""
CALL = """
from importlib.metadata import version
import tasks
result = (tasks.double.s(2) | tasks.double.s()).delay().get(timeout=60)
assert tasks.app.control.ping(limit=1, timeout=60)
print(result, *(f"{name}=={version(name)}" for name in ("kombu", "redis")))
"""


@pytest.mark.parametrize(("installer", "release", "more"), CASES)
def test_a_task_runs_after_the_install(sandbox, sources, redis_url, installer, release, more):
    (extras,) = re.findall(r"\+celery(\S*) @", RUNBOOK.read_text())
    sandbox.install("uv", f"celery=={release}", *DRIVERS[release])
    sandbox.install(installer, f"{sources['wheel'][0]}{extras}", *more)
    (sandbox.folder / "tasks.py").write_text(TASKS.format(url=redis_url))
    sandbox.variables["HOME"] = str(sandbox.folder)
    command = [sandbox.bin / "celery", "-A", "tasks", "worker", "--pool", "solo"]
    with Process(command, cwd=sandbox.folder, env=sandbox.variables) as worker:
        result, *drivers = sandbox.run(sandbox.bin / "python", "-c", CALL).split()
        worker.stop()
    assert result == "8"
    if release != "5.2.7":
        assert tuple(drivers) == DRIVERS[release]
    assert drivers[1] == DRIVERS[release][1]
