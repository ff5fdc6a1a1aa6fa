"""Coroutines in a process whose threads are greenlets."""

import sys

import pytest
from tests.launcher import run_command

pytestmark = [pytest.mark.integration, pytest.mark.real_start]

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}
PROGRAM = """
import asyncio, time
from taskmq.base.threads.event_loops import run_coroutine

async def main():
    await asyncio.to_thread(time.sleep, 0.05)  # the loop is asleep when this ends
    return "woken"

print(run_coroutine(main(), None))
"""


@pytest.mark.parametrize("library", PATCHES)
def test_a_greenlets_result_wakes_the_loop(library, tmp_path):
    command = [sys.executable, "-c", PATCHES[library] + PROGRAM]
    assert run_command(command, cwd=tmp_path, timeout=60, check=True).stdout == "woken\n"
