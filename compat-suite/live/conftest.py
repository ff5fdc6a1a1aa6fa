"""Run the programs in ``programs/`` with live processes, and compare with what Celery does."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import redis

HERE = Path(__file__).parent


def recording_of(program):
    return program.replace(".", "/") + ".json"


@pytest.fixture(scope="session")
def observe(tmp_path_factory):
    """Run a program's ``main``, which starts its own worker; returns what that returned."""

    def run(program):
        folder = tmp_path_factory.mktemp(program)
        redis.Redis("127.0.0.1", int(os.environ["REDIS_PORT"])).flushall()
        path = os.pathsep.join([str(HERE / "programs"), os.environ.get("PYTHONPATH", "")])
        process = subprocess.Popen(
            [sys.executable, "-c", f"import common; common.run({program!r})"],
            cwd=folder,
            env={**os.environ, "PYTHONPATH": path, "PROGRAM": program},
            start_new_session=True,
        )
        try:
            assert process.wait() == 0
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        text = (folder / "observed.json").read_text()
        assert json.loads(text), "the program observed nothing"
        if target := os.environ.get("LIVE_RECORD"):
            Path(target, recording_of(program)).write_text(text)
        return json.loads(text)

    return run


@pytest.fixture
def on_celery():
    return lambda program: json.loads((HERE / "observed" / recording_of(program)).read_text())
