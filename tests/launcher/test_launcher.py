"""A forked program cannot be told from a real start, or else it gets a real start."""

import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest
from tests.launcher import forks
from tests.launcher.output import Output
from tests.launcher.preloads import PRELOADS
from tests.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.no_cover

PARENT = "import os; print(os.getppid())"
# Python does not notice a signal that arrives just before a sleep until that sleep ends.
SLEEP = "import time; print('ready', flush=True); [time.sleep(0.1) for _ in range(6000)]"
DESCRIBE = """
import atexit, os, signal, sys, threading
print(sys.argv, sys.orig_argv, sys.path, os.getcwd(), sorted(os.environ.items()))
print(__name__, __package__, globals().get("__file__"), __spec__ and __spec__.name)
print(sorted(os.listdir("/proc/self/fd")), os.getsid(0) == os.getpid(), threading.active_count())
print([signal.getsignal(each) for each in signal.Signals], sys.stdin.read())
for stream in (sys.stdout, sys.stderr):
    print(stream, type(stream.buffer), stream.line_buffering, stream.write_through, stream.errors)
atexit.register(print, "at exit", file=sys.stderr)
threading.Timer(0.05, print, ["from a thread"]).start()
left_open = open(os.dup(2), "w")
left_open.write("flushed")
sys.exit(3)
"""


@pytest.fixture(autouse=True)
def _forks_are_allowed(pytestconfig):
    if pytestconfig.getoption("real_starts"):
        pytest.skip("these are the tests of forks")
    if sys.platform != "linux":
        pytest.skip("the launcher forks programs only on Linux")


@pytest.fixture(params=["forked", "real"])
def either(request, launcher):
    launcher.preload = "taskmq" if request.param == "forked" else None
    return launcher


def is_forked(launcher, *arguments, **environment):
    done = launcher.run_python("-c", PARENT, *arguments, env=environment, check=True)
    return int(done.stdout) != os.getpid()


def has_exited(pid):
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.extended_cases("*-1")
@pytest.mark.parametrize("unbuffered", ["", "1"])
@pytest.mark.parametrize(
    "program",
    [["-c", DESCRIBE], ["-m", "shop"], ["-m", "shop.tool"], ["shop/tool.py"]],
    ids=["code", "package", "module", "script"],
)
def test_a_fork_sees_what_a_real_start_sees(launcher, program, unbuffered):
    for name in ("__main__", "tool"):
        launcher.write(DESCRIBE, f"shop/{name}.py")
    launcher.environment.update(PYTHONUNBUFFERED=unbuffered, PYTHONPATH="lib:/missing", NAME="é")
    assert is_forked(launcher)
    forked = launcher.run_python(*program, "--flag")
    launcher.preload = None
    assert vars(forked) == vars(launcher.run_python(*program, "--flag"))
    assert (forked.returncode, forked.stderr) == (3, "at exit\nflushed")


@pytest.mark.extended
@pytest.mark.parametrize("preload", PRELOADS)
def test_a_preload_has_no_framework_but_its_own(launcher, preload):
    launcher.preload = preload
    loaded = launcher.ask("import json, sys; print(json.dumps(list(sys.modules)))")
    assert set(PRELOADS[preload]) <= set(loaded)
    detected = {"celery", "django.db", "fastapi", "gevent", "sentry_sdk", "sqlalchemy"}
    for name in detected.intersection(loaded):
        assert any(each.startswith(name) for each in PRELOADS[preload]), name


@pytest.mark.parametrize("variable", ["C_FAKEFORK", "PYTHONHASHSEED", "TZ"])
def test_a_variable_that_is_read_at_startup_or_import_forces_a_real_start(launcher, variable):
    launcher.preload = "celery"
    assert is_forked(launcher, ANOTHER="1", HOME=launcher.folder)
    assert not is_forked(launcher, **{variable: "1"})


@pytest.mark.parametrize(
    "file", ["redis.py", "msvcrt.py", "lib/taskmq/__init__.py", "lib/sitecustomize.py"]
)
def test_another_version_of_a_loaded_module_forces_a_real_start(launcher, file):
    launcher.write("", "lib/taskmq/README.md")
    assert is_forked(launcher, PYTHONPATH="lib")
    launcher.write("", file)
    assert not is_forked(launcher, PYTHONPATH="lib")


@pytest.mark.extended
def test_an_added_version_is_forked_from_its_own_server(launcher):
    launcher.write("import os; IMPORTED_BY = os.getpid()", "lib/redis.py")
    forks.add_other_version([launcher.folder / "lib"], ["redis"])
    code = "import os, redis; print(int(getattr(redis, 'IMPORTED_BY', 0) == os.getppid()))"
    assert launcher.ask(code, {"PYTHONPATH": "lib"})
    assert not launcher.ask(code)
    launcher.write("", "redis.py")  # comes before the added version
    assert not launcher.ask(code, {"PYTHONPATH": "lib"})


@pytest.mark.parametrize("value", ["", "1"])
def test_a_program_may_turn_off_bytecode_files(either, value):
    either.write("")
    either.run_python("-c", "import proj", env={"PYTHONDONTWRITEBYTECODE": value}, check=True)
    assert (either.folder / "__pycache__").exists() == (not value)


def test_a_green_pool_gets_a_real_start(launcher):
    assert not is_forked(launcher, "--pool=gevent")
    assert not is_forked(launcher, TASKMQ_POOL="eventlet")


@pytest.mark.real_start
def test_the_marker_forces_a_real_start(launcher):
    assert not is_forked(launcher)


def test_forks_make_different_ids(launcher):
    code = "import random, taskmq.jobs.ids as ids; print(random.random(), ids.new_id()[10:])"
    first, second = (launcher.run_python("-c", code, check=True).stdout.split() for _ in "12")
    assert len({*first, *second}) == 4


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGKILL])
def test_the_status_names_the_signal(either, number):
    process = either.python("-c", SLEEP)
    process.wait_for("ready")
    assert process.poll() is None
    assert process.stop(number) == -number


@pytest.mark.parametrize("wait", ["wait_for", "wait_for_output", "ask"])
def test_a_wait_fails_with_the_output_when_the_process_exits(either, wait):
    process = either.python("-c", "1 / 0", piped=True)
    with pytest.raises(
        AssertionError, match=r"(?s)ready.* did not come.*status 1.*ZeroDivisionError"
    ):
        getattr(process, wait)("ready")
    assert process.wait() == 1


def test_each_wait_takes_the_next_line(either):
    process = either.python("-c", "print('x' * 500_000, 'a 1', '', 'a 2', sep='\\n', end='')")
    assert [process.wait_for("^a") for _ in "12"] == ["a 1", "a 2"]


def test_a_run_that_hangs_is_ended(either):
    with pytest.raises(subprocess.TimeoutExpired):
        either.run_python("-c", SLEEP, timeout=0.1)


@pytest.mark.parametrize("is_orphan", [False, True])
def test_closing_kills_the_descendants(either, is_orphan):
    silent = "stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL"
    child = f"subprocess.Popen(['sleep', '600'], {silent}, start_new_session={not is_orphan})"
    process = either.python("-c", f"import subprocess; print({child}.pid); {SLEEP}")
    pid = int(process.wait_for(r"^\d+$"))
    if is_orphan:
        process.terminate()
        process.wait()
    either.close()
    wait_for(lambda: has_exited(pid))


@pytest.mark.extended
def test_a_dead_fork_server_is_reported_and_replaced(launcher):
    process = launcher.python("-c", f"{PARENT}; {SLEEP}")
    server = int(process.wait_for(r"^\d+$"))
    other = launcher.python("-c", SLEEP)
    assert server != os.getpid()
    os.kill(server, signal.SIGKILL)
    with pytest.raises(forks.ForkServerError, match="--real-starts"):
        launcher.close()
    wait_for(lambda: has_exited(process.pid) and has_exited(other.pid) and has_exited(server))
    assert is_forked(launcher)


def test_a_preload_that_cannot_be_imported_fails_the_test(launcher, monkeypatch, capfd):
    monkeypatch.setitem(PRELOADS, "broken", ("taskmq.moved_away",))
    launcher.preload = "broken"
    with pytest.raises(forks.ForkServerError, match=r"preloads\.py"):
        launcher.python("-c", "")
    assert "No module named 'taskmq.moved_away'" in capfd.readouterr().err


@pytest.mark.extended
def test_forks_end_when_the_test_run_is_killed(launcher):
    program = f"""
from tests.launcher import Process, forks
forks.enabled = True
print(Process([{sys.executable!r}, "-c", {SLEEP!r}], preload="taskmq").pid)
{SLEEP}
"""
    run = launcher.python("-c", program, env={"PYTHONPATH": Path(__file__).parents[2]})
    pid = int(run.wait_for(r"^\d+$"))
    run.kill()
    wait_for(lambda: has_exited(pid))


def test_a_killed_program_is_a_zombie_until_a_thread_waits_for_it(either):
    process = either.python("-c", SLEEP)
    process.send(signal.SIGKILL)
    wait_for(lambda: has_exited(process.pid))
    either.run_python("-c", "")  # the fork server has had its turn
    assert psutil.pid_exists(process.pid)
    with ThreadPoolExecutor() as threads:
        assert set(threads.map(lambda _: process.wait(), range(4))) == {-signal.SIGKILL}
    assert not psutil.pid_exists(process.pid)


def test_a_child_that_outlives_a_kill_fails_the_test(either, monkeypatch):
    process = either.python("-c", f"import os; os.fork(); {SLEEP}")
    process.wait_for("ready")
    monkeypatch.setattr("tests.launcher.process.PATIENCE", 0)
    with pytest.raises(AssertionError, match="the exit of its children"):
        process.kill()


def test_a_program_gets_the_current_umask(launcher, request):
    assert is_forked(launcher)
    before = os.umask(0o057)
    request.addfinalizer(lambda: os.umask(before))
    assert launcher.ask("import os; print(os.umask(0))") == 0o057


def test_an_unknown_script_or_preload_is_named(launcher):
    assert "can't open file" in launcher.run_python("missing.py").stderr
    launcher.preload = "flask"
    with pytest.raises(ValueError, match=r"one of taskmq, .* got 'flask'"):
        launcher.python("-c", "")


def test_output_may_end_after_the_folder_of_its_log_is_removed(tmp_path):
    """pytest removes a test's folder while the last output of its processes is being read."""
    log = tmp_path / "logs" / "worker.log"
    log.parent.mkdir()
    output = Output(log)
    os.write(output.writer, b"first\n")
    assert output.text == log.read_text() == "first\n"
    log.unlink()
    log.parent.rmdir()
    os.write(output.writer, b"last\n")
    os.close(output.writer)
    assert output.wait_for_end(PATIENCE)
    assert output.text == "first\nlast\n"
