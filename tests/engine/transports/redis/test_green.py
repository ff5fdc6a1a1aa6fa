"""The Redis transport under gevent and eventlet, also when they patch after redis-py's import."""

import subprocess
import sys

import pytest
from tests.waiting import PATIENCE

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
PROGRAM = """
import sys
from concurrent.futures import ThreadPoolExecutor
from taskmq import App, Config

def is_woken(number):
    listener = app.transport.listen([f"q{number}"])
    listener.clear()
    task.submit(queue=f"q{number}")
    return listener.wait(30)

with App(Config(transport=sys.argv[1])) as app, ThreadPoolExecutor(110) as greenlets:
    task = app.task(name="noop")(lambda: None)
    print(sum(greenlets.map(is_woken, range(110))))
"""


@pytest.mark.parametrize("library", PATCHES)
def test_greenlets_publish_and_listen_concurrently(library, redis_url):
    source = f"import redis\n{PATCHES[library]}\n{PROGRAM}"
    command = [sys.executable, "-c", source, redis_url]
    result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert result.stdout.strip() == "110", result.stderr
