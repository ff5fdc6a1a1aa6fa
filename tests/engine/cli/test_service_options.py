"""Log files, pid files, users, and options in Celery's spelling."""

import os
import sys

import pytest
from tests.launcher import run_command

from taskmq.cli.celery_options import native_words
from taskmq.cli.parser import build_parser

PROGRAM = """
import logging, time
from taskmq import App, Config

app = App(Config(transport="sqlite:///jobs.db"))

@app.task
def wait(seconds):
    logging.getLogger("own").warning("waiting")
    time.sleep(seconds)
"""


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=pytest.mark.extended)])
def test_a_worker_keeps_its_files_and_its_time_limit(launcher, method):
    launcher.write(PROGRAM)
    pid_file = launcher.folder / "w.pid"
    pid_file.write_text("999999999\n")
    command = f"-m taskmq -A proj worker --celery-options --start-method {method} -P prefork -c1 "
    command += "-n w@%h -f %n%I.log --pidfile=%n.pid --soft-time-limit 0.1"
    worker = launcher.python(*command.split())
    code = (
        "import json, proj; print(json.dumps(str(proj.wait.submit(60).get(50, propagate=False))))"
    )
    assert "SoftTimeLimit" in launcher.ask(code)
    launcher.ask("import proj; proj.wait.call(0).options(timeout=50).submit().get(50); print(1)")
    assert int(pid_file.read_text()) == worker.pid
    launcher.python(*command.split()).wait_for(f"belongs to process {worker.pid}")
    assert worker.stop() == 0
    assert " ready: " in (launcher.folder / "w.log").read_text()
    assert "waiting" in (launcher.folder / "w-1.log").read_text()
    assert not pid_file.exists()


@pytest.mark.usefixtures("as_celery_5_7")
def test_a_time_limit_in_the_settings_comes_before_the_option_as_in_celery(launcher):
    app = 'compat.ConvertedApp(broker="sqlite:///jobs.db", backend="rpc://", task_time_limit=0.2)'
    program = PROGRAM.replace('App(Config(transport="sqlite:///jobs.db"))', app)
    launcher.write(program.replace("App, Config", "compat"))
    command = "-m taskmq -A proj worker --celery-options -c1 --time-limit 100"
    launcher.python(*command.split()).wait_for("hard timeout of 100 s has no effect")
    code = (
        "import json, proj; print(json.dumps(str(proj.wait.submit(60).get(50, propagate=False))))"
    )
    assert "HardTimeLimit" in launcher.ask(code)


def test_a_worker_purges_only_the_queues_that_it_serves(launcher):
    launcher.write(PROGRAM)
    launcher.ask("import proj; print(len([proj.wait.submit(0, queue=each) for each in 'abb']))")
    options = ["-Q", "a,b", "--exclude-queues", "b", "--purge", "--once"]
    launcher.python("-m", "taskmq", "-A", "proj", "worker", *options).wait_for("purged 1 job")


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_a_process_changes_its_user_and_folder(launcher):
    code = """import os, taskmq.cli.beat
from taskmq.cli.main import main
main("--workdir / beat --transport memory:// --once --uid 1 --gid 2 --pidfile=".split())
print([os.getuid(), os.getgid(), len(os.getcwd())])"""
    assert launcher.ask(code) == [1, 2, len("/")]


@pytest.mark.parametrize(
    ("celery", "native"),
    [
        ("worker -B -Qa,b -lINFO -Ofair -E --without-mingle -c 0", "worker -Q a,b"),
        (
            "--workdir beat worker --autoscale 9,2",
            "worker --no-scheduler --autoscale 2,9 --workdir beat",
        ),
        ("worker -B --max-memory-per-child 2048", "worker --max-memory-per-child 2M"),
        ("beat --schedule=runs -S django --logfile=", "beat --celery-beat-file runs"),
    ],
)
def test_celerys_options_keep_their_meaning(celery, native, monkeypatch):
    monkeypatch.setenv("CELERY_APP", "shop")
    parse = build_parser().parse_args
    expected = parse([*native.split(), "-A", "shop", "--node=celery@%h"])
    assert parse(native_words([*celery.split(), "--celery-options"])) == expected


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--celery-options -S own.Scheduler", "own.Scheduler is not available"),
        ("--celery-options --umask=0", "unrecognized arguments: --umask"),
        ("--workdir missing", "--workdir: cannot enter missing"),
        ("--detach --pidfile missing/b.pid", "--pidfile: cannot create"),
        ("--pidfile proj.py", "is not a pid file"),
        ("--logfile missing/b.log", "--logfile: cannot open"),
        ("--uid no-such-user", "no-such-user"),
    ],
)
def test_an_option_that_cannot_be_honoured_is_refused(launcher, options, message):
    launcher.write(PROGRAM)
    beat = launcher.python("-m", "taskmq", "-A", "proj", "beat", *options.split())
    beat.wait_for(f"taskmq: error: .*{message}")


@pytest.mark.real_start
def test_celery_multi_starts_and_stops_a_detached_native_worker(launcher):
    def multi(action):
        words = f"-m celery -A proj multi {action} w -c 1 --pidfile=%n.pid --logfile=%n%I.log"
        done = run_command([sys.executable, *words.split()], cwd=launcher.folder)
        assert done.returncode == 0, done.stderr

    launcher.write(PROGRAM)
    multi("start")
    try:
        assert launcher.ask("import proj; print(int(proj.wait.delay(0).get(30) is None))")
    finally:
        multi("stopwait")
    assert " stopped: " in (launcher.folder / "w.log").read_text()
