"""What a prefork worker does beyond Celery's: subprocesses, group signals and failing hooks."""

import os
import signal

import psutil
import pytest
from tests.inventory.conftest import deployments
from tests.waiting import wait_for

SUBPROCESSES = """
import subprocess

@app.task(name="convert")
def convert():
    stubborn = "trap '' TERM; sleep 600 & echo $!; wait"
    shell = subprocess.Popen(stubborn, shell=True, stdout=subprocess.PIPE)
    cleaning = "trap 'touch cleaned; exit' TERM; echo; sleep 600 & wait"
    polite = subprocess.Popen(cleaning, shell=True, stdout=subprocess.PIPE)
    polite.stdout.readline()
    detached = subprocess.Popen(["sleep", "600"], start_new_session=True)
    note("started", [[shell.pid, int(shell.stdout.readline()), polite.pid], detached.pid])
    shell.wait()
"""


@pytest.fixture
def deploy(tmp_path_factory, require_server):
    with deployments(tmp_path_factory, require_server) as deploy:
        yield deploy


def is_running(process):
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


@pytest.mark.extended_cases("KILL")
@pytest.mark.parametrize("ending", ["time_limit", "TERM", "KILL", "cold_shutdown"])
def test_subprocesses_end_with_their_task_unless_they_detached(deploy, ending):
    site = deploy(SUBPROCESSES)
    worker = site.worker()
    site.client(f"result = convert.apply_async(time_limit={5 if ending == 'time_limit' else 600})")
    [(pids, detached_pid)] = site.notes("started", 1)
    attached, detached = list(map(psutil.Process, pids)), psutil.Process(detached_pid)
    try:
        if ending == "cold_shutdown":
            worker.send(signal.SIGQUIT)
            worker.wait()  # The detached process keeps the output open.
        elif ending != "time_limit":
            site.client(f"result.revoke(terminate=True, signal={ending!r})")
        wait_for(lambda: not any(map(is_running, attached)), "the end of the subprocesses")
        assert (site.folder / "cleaned").exists()
        assert is_running(detached)
    finally:
        detached.kill()


def test_ctrl_c_reaches_the_worker_once(deploy):
    site = deploy("""
        @signals.worker_shutting_down.connect
        def stopping(how, **_):
            note("stopping", how)

        @app.task(name="slow")
        def slow():
            note("started")
            wait_at("gate")
            time.sleep(1)  # a relayed signal would come meanwhile
            return "finished"
    """)
    worker = site.worker()
    site.client("result = slow.delay()")
    site.notes("started", 1)
    os.killpg(worker.pid, signal.SIGINT)
    site.notes("stopping", 1)
    site.open_gate()
    assert worker.exit_code() == 1
    assert site.client("result.get()") == "finished"
    assert site.notes("stopping") == ["Warm"]


def test_a_failing_pre_fork_hook_or_request_hook_stops_nothing(deploy):
    site = deploy("""
        from celery.worker.request import Request
        signals.worker_before_create_process.connect(lambda **_: 1 / 0, weak=False)

        class Broken(Request):
            def on_accepted(self, *_):
                raise RuntimeError("a broken hook")

        @app.task(name="one", Request=Broken)
        def one():
            return 1
    """)
    worker = site.worker("--max-tasks-per-child", "1")
    assert site.client("[one.delay().get() for _ in range(3)]") == [1, 1, 1]
    assert worker.wait_for_output("ZeroDivisionError")
    assert worker.wait_for_output("a broken hook")


def test_an_exit_in_worker_process_init_is_reported_with_its_reason(deploy):
    site = deploy("signals.worker_process_init.connect(lambda **_: sys.exit('no db'), weak=False)")
    worker = site.start("-A", "proj", "worker", "-c", "1")
    assert worker.exit_code() != 0
    assert "no db" in worker.output


def test_a_task_that_lost_its_lease_is_cancelled_on_request(deploy):
    site = deploy(worker_cancel_long_running_tasks_on_connection_loss=True)
    first = site.worker(TASKMQ_LEASE="2")
    site.client("result = block.delay()")
    child = psutil.Process(site.notes("gate", 1)[0])
    site.worker("-n", "second@test")
    first.send(signal.SIGSTOP)  # as in an outage, it renews nothing
    site.notes("gate", 2)
    first.send(signal.SIGCONT)
    wait_for(lambda: not is_running(child), "the end of the first run")
    site.open_gate()
    assert site.client("result.get(), result.state") == [None, "SUCCESS"]
    assert len(site.notes("gate")) == 2


def test_children_see_the_state_of_the_last_pool_restart(deploy):
    site = deploy("""
        from celery.worker.control import control_command
        app.conf.worker_pool_restarts = True
        mode = "old"

        @control_command(args=[("value", str)])
        def set_mode(state, value):
            global mode
            mode = value

        @app.task(name="read")
        def read(waits=False):
            if waits:
                note("started", os.getpid())
                wait_at("gate")
            return mode
    """)
    worker = site.worker("-l", "INFO", "-c", "2", "--max-tasks-per-child", "2")
    site.client("running = read.delay(True)")
    [child] = site.notes("started", 1)
    for mode in ("new", "newer"):
        site.client(
            f"app.control.broadcast('set_mode', {{'value': {mode!r}}}, reply=True, limit=1)"
        )
        site.client("app.control.pool_restart(reply=True, limit=1)")
        assert site.client("[read.delay().get() for _ in range(3)]") == [mode] * 3
    site.open_gate()
    assert site.client("running.get()") == "old"
    worker.wait_for_output(f"replacing child {child}: the pool is restarted")
    wait_for(lambda: len(psutil.Process(worker.pid).children()) == 1, "the old fork servers' exit")
    assert worker.stop() == 0
