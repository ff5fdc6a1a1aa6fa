"""With ``store_processed``, the folders of ``filesystem://`` show what they show with kombu."""

import signal
import sys
import tempfile
from pathlib import Path

import pytest
from tests.waiting import wait_for

pytestmark = pytest.mark.integration

TASKS = """
import os, time

folders = {"data_folder_in": "in", "data_folder_out": "in", "processed_folder": "done"}
app.conf.broker_transport_options = {**folders, "store_processed": True, "polling_interval": 0.05}
app.conf.update(task_ignore_result=True, worker_enable_remote_control=False)

@app.task
def long():
    print("running")
    while not os.path.exists("finish"):
        time.sleep(0.02)
"""


@pytest.fixture
def on_another_file_system(program):
    if sys.platform != "linux":
        pytest.skip("needs /dev/shm")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        assert Path(folder).stat().st_dev != program.folder.stat().st_dev
        (program.folder / "done").symlink_to(folder)
        yield


@pytest.mark.parametrize(
    ("ending", "is_distant"),
    [(signal.SIGKILL, False), (signal.SIGQUIT, False), (signal.SIGKILL, True)],
)
def test_a_running_task_is_in_the_processed_folder_and_survives_its_worker(
    program, request, ending, is_distant
):
    def messages(folder):
        return len(list((program.folder / folder).glob("*.celery.msg")))

    if is_distant:
        request.getfixturevalue("on_another_file_system")
    program.add_to_tasks(TASKS)
    program.environment["CELERY_BROKER_URL"] = "filesystem://"
    (program.folder / "in").mkdir()
    program.celery("-A", "proj", "call", "proj.long")
    first = program.ready_worker("-P", "threads")
    first.wait_for("running")
    second = program.ready_worker("-P", "threads")
    assert (messages("in"), messages("done")) == (0, 1)
    assert [path.stat().st_size for path in (program.folder / "in").glob("*.claim")] == [0]
    assert all(path.is_file() for path in (program.folder / "in").iterdir())
    first.stop(ending)
    second.wait_for("running")
    program.touch("finish")
    wait_for(lambda: not list((program.folder / "in").glob("*.claim")), "the acknowledgement")
    assert second.stop() == 0
    assert (messages("in"), messages("done"), second.output.count("running")) == (0, 1, 1)


def test_a_move_that_was_cut_short_leaves_the_whole_message_to_run_once(program):
    program.add_to_tasks(TASKS)
    program.environment["CELERY_BROKER_URL"] = "filesystem://"
    waiting, done = program.folder / "in", program.folder / "done"
    waiting.mkdir()
    done.mkdir()
    program.touch("finish")
    program.celery("-A", "proj", "call", "proj.long")
    (message,) = waiting.glob("*.celery.msg")
    whole = message.read_bytes()
    (done / message.name).write_bytes(whole[: len(whole) // 2])
    (waiting / f"{message.name.partition('.')[0]}.claim").touch()
    worker = program.ready_worker("-P", "threads")
    worker.wait_for("succeeded")
    assert worker.stop() == 0
    assert worker.output.count("running") == 1
    assert [*waiting.glob("*.celery.msg"), *waiting.glob("*.claim")] == []
    assert (done / message.name).read_bytes() == whole
