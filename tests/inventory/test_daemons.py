"""Detaching, and the files, user and umask of the worker, beat and the event camera."""

import contextlib
import os
import signal
import tempfile
from pathlib import Path

import pytest
from tests import services
from tests.inventory.deployment import Deployment
from tests.waiting import wait_for

pytestmark = pytest.mark.real_start


shows = pytest.mark.shows

CODE = """
    import logging
    from celery.events.snapshot import Polaroid

    def report(**_):
        logging.getLogger("proj").error("daemon is up")
        note("daemon", {"pid": os.getpid(), "umask": os.umask(0o22)})

    signals.worker_ready.connect(report)
    signals.beat_init.connect(report)

    class Camera(Polaroid):
        def install(self):
            super().install()
            report()
"""
COMMANDS = {
    "worker": ["worker", "-P", "solo", "-n", "w@test", "--without-mingle"],
    "beat": ["beat"],
    "events": ["events", "--camera=proj.Camera"],
}


def cases(*names, options=()):
    """Each daemon with these as settings, and then with ``options`` too on its command line."""
    for command in COMMANDS:
        entries = [f"setting:{command}_{name}" for name in names]
        yield pytest.param(command, False, id=f"{command}-settings", marks=shows(*entries))
    for command, flags in dict(options).items():
        entries = [f"option:{command} --{name}" for name in flags]
        yield pytest.param(command, True, id=f"{command}-options", marks=shows(*entries))


def launch(site, code, command, as_options, **values):
    settings = {} if as_options else {f"{command}_{name}": each for name, each in values.items()}
    options = [f"--{name}={value}" for name, value in values.items()] if as_options else []
    site.write(code, **settings)
    launcher = site.start("-A", "proj", *COMMANDS[command], "--detach", *options)
    assert launcher.exit_code() == 0, launcher.output
    return launcher


@pytest.fixture
def site(require_server):
    """A deployment in a folder that every user can write. Its daemons are killed at the end."""
    require_server("redis-server")
    with tempfile.TemporaryDirectory() as folder, services.Redis() as server:
        site = Deployment(Path(folder), server.url)
        site.folder.chmod(0o777)
        site.touch("notes").chmod(0o666)
        yield site
        site.close()
        for daemon in site.notes("daemon"):
            with contextlib.suppress(ProcessLookupError):
                os.kill(daemon["pid"], signal.SIGKILL)


@pytest.mark.parametrize(
    ("command", "as_options"),
    list(
        cases(
            "logfile",
            "pidfile",
            "umask",
            options={"worker": ["detach", "pidfile", "umask"], "beat": ["detach", "umask"]},
        )
    ),
)
def test_daemon_detaches_with_its_files_and_umask(site, command, as_options):
    stem = "%n" if command == "worker" else "w"
    umask = "027" if as_options else "23"  # without a leading zero it is decimal
    files = {"logfile": f"{stem}.log", "pidfile": f"{stem}.pid"}
    launcher = launch(site, CODE, command, as_options, umask=umask, **files)
    [daemon] = site.notes("daemon", 1)
    assert daemon["umask"] == 0o27
    assert os.getsid(daemon["pid"]) != launcher.pid
    assert int((site.folder / "w.pid").read_text()) == daemon["pid"]
    assert "daemon is up" in (site.folder / "w.log").read_text()
    assert (site.folder / "w.log").stat().st_mode & 0o007 == 0


def test_second_daemon_says_that_the_pidfile_is_taken(site):
    (site.folder / "w.pid").write_text(f"{os.getpid()}\n")
    launcher = launch(site, CODE, "beat", True, pidfile="w.pid")
    wait_for(lambda: "w.pid" in launcher.output and str(os.getpid()) in launcher.output)


def test_beat_detaches_from_a_relative_workdir(site):
    site.write(CODE)
    (site.folder / "run").mkdir()
    site.start("--workdir=run", "-A", "proj", "beat", "--detach", "--pidfile=w.pid")
    [daemon] = site.notes("daemon", 1)
    assert int((site.folder / "run/w.pid").read_text()) == daemon["pid"]


@shows("variable:C_FAKEFORK")
def test_fakefork_keeps_the_worker_in_the_foreground(site):
    site.write(CODE)
    launcher = site.start("-A", "proj", *COMMANDS["worker"], "--detach", C_FAKEFORK="1")
    assert site.notes("daemon", 1)[0]["pid"] == launcher.pid
    launcher.wait_for_output("daemon is up")


INTERPRETER = """#!/bin/sh
echo "$(id -u) $(id -g) $*" > started.tmp && mv started.tmp started
"""


def interpreter(site):
    path = site.folder / "interpreter"
    path.write_text(INTERPRETER)
    path.chmod(0o755)
    return str(path)


def started(site):
    wait_for((site.folder / "started").exists)
    return (site.folder / "started").read_text().split()


@shows("setting:worker_executable", "option:worker --executable")
@pytest.mark.parametrize("as_options", [False, True])
def test_detached_worker_runs_the_executable(site, as_options):
    launch(site, "", "worker", as_options, executable=interpreter(site))
    assert started(site)[2:7] == ["-m", "celery", "-A", "proj", "worker"]


# The other user may be unable to read Python's library, so it only runs code that is loaded.
REPORT_USER = """
    import celery.apps.beat, celery.events.snapshot

    def report(*args, **kwargs):
        (HERE / "started.tmp").write_text(f"{os.getuid()} {os.getgid()}")
        (HERE / "started.tmp").rename(HERE / "started")
        os._exit(0)

    signals.import_modules.connect(report)
    Camera = report
    app.Beat, app.events.State(), app.log, app.loader
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change the user")
@pytest.mark.parametrize(
    ("command", "as_options"),
    list(cases("uid", "gid", options={"worker": ["uid", "gid"], "beat": ["uid", "gid"]})),
)
def test_daemon_changes_user_before_it_creates_its_log(site, command, as_options):
    more = {"executable": interpreter(site)} if command == "worker" else {}
    launch(site, REPORT_USER, command, as_options, uid="65534", gid="1", logfile="w.log", **more)
    assert started(site)[:2] == ["65534", "1"]
    assert (site.folder / "w.log").stat().st_uid == 65534
