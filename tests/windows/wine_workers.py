"""Workers, beat and their clients on Windows."""

import re

import pytest
from tests.waiting import wait_for, whole_lines
from tests.windows.wine import ROOT, windows_path

CELERY = """
from celery import Celery
app = Celery("tasks", broker={url!r}, backend={backend!r})
"""
NATIVE = """
from taskmq import App, Config
app = App(Config(transport={url!r}, {options}))
"""
TASKS = """
import os, pathlib, time

@app.task
def echo(value):
    return value

@app.task
def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@app.task
def block():
    pathlib.Path("started").touch()
    while not os.path.exists("gate"):
        time.sleep(0.01)
    return "finished"
"""
SQLITE = "sqlite:///jobs.db"


def write_app(windows, api, url=SQLITE, options="", more=""):
    backend = {"redis": url, "filesystem": None}.get(url.partition(":")[0], "rpc://")
    head = (CELERY if api == "celery" else NATIVE).format(url=url, backend=backend, options=options)
    windows.write("tasks.py", head + TASKS + more)


def start_worker(windows, api, *options):
    level = "--loglevel=INFO" if api == "celery" else "--log-level=info"
    return windows.module(api, "-A", "tasks", "worker", level, *options)


def url_of(request, store):
    return SQLITE if store == "sqlite" else request.getfixturevalue(f"{store}_url")


@pytest.mark.parametrize("section", ["Replace Celery", "Write new code"])
def test_readme_example(windows, section):
    text = (ROOT / "README.md").read_text().partition(f"## {section}\n")[2]
    program, session = re.findall(r"```python\n(.*?)```", text, re.DOTALL)[:2]
    windows.write("tasks.py", program)
    windows.write("session.txt", session)
    windows.start(*re.search(r"^    (\w+ .*worker .*)$", text, re.MULTILINE)[1].split())
    wait_for((windows.folder / "jobs.db").exists)
    assert "2 passed" in windows.run("python", "-m", "doctest", "-v", "session.txt")


@pytest.mark.parametrize(
    ("api", "store", "pool"),
    [
        ("celery", "sqlite", "prefork"),
        ("celery", "redis", "prefork"),
        ("celery", "redis", "solo"),
        ("celery", "redis", "asyncio"),
        ("celery", "rabbitmq", "prefork"),
        ("taskmq", "sqlite", "threads"),
        ("taskmq", "redis", "solo"),
        ("taskmq", "redis", "asyncio"),
    ],
)
def test_ctrl_c_lets_the_running_task_finish(request, windows, api, store, pool):
    write_app(windows, api, url_of(request, store))
    worker = start_worker(windows, api, "--pool", pool)
    client = windows.start("python", "-c", "import tasks; print(tasks.block.delay().get(60))")
    wait_for((windows.folder / "started").exists)
    worker.ctrl_c()
    worker.expect("Warm shutdown" if api == "celery" else "is stopping")
    (windows.folder / "gate").touch()
    assert (client.wait(), client.output) == (0, "finished")
    assert worker.wait() == (1 if api == "celery" else 0)  # Celery's code after Ctrl-C
    assert "Traceback" not in worker.output


def test_prefork_says_that_it_uses_threads_and_runs_a_canvas(windows, redis_url):
    receiver = """
from celery.signals import worker_process_init, worker_process_shutdown
worker_process_init.connect(lambda **_: note("init"), weak=False)
worker_process_shutdown.connect(lambda **_: note("shutdown"), weak=False)
"""
    write_app(windows, "celery", redis_url, more=receiver)
    worker = windows.module("celery", "-A", "tasks", "worker", "-c", "3", "-n", "w@here")
    worker.expect("cannot fork, so tasks run in 3 threads")
    canvas = "chord([echo.s(1), echo.s(2)], echo.s()) | echo.s()"
    program = f"from celery import chord; from tasks import echo; print(({canvas})().get(60))"
    assert windows.python(program) == "[1, 2]"
    stats = windows.run("celery", "-A", "tasks", "inspect", "stats", "-d", "w@here", "-t", "30")
    assert '"max-concurrency": 3' in stats
    worker.ctrl_c()
    worker.wait()
    assert whole_lines(windows.folder / "notes") == ["init\r", "shutdown\r"]


def test_filesystem_broker(windows):
    (windows.folder / "queue").mkdir()
    folders = "dict.fromkeys(['data_folder_in', 'data_folder_out'], 'queue')"
    write_app(
        windows, "celery", "filesystem://", more=f"app.conf.broker_transport_options = {folders}"
    )
    windows.python("import tasks; tasks.note.delay('ran')")
    start_worker(windows, "celery")
    assert wait_for(lambda: whole_lines(windows.folder / "notes")) == ["ran\r"]


@pytest.mark.parametrize("store", ["sqlite", "redis"])
def test_celery_beat_sends_in_its_time_zone_and_stops_at_ctrl_c(request, windows, store):
    """After the first run, beat would sleep for longer than the test waits."""
    schedule = """
import datetime
app.conf.timezone = "Asia/Kolkata"
long_ago = datetime.datetime(2020, 1, 1, tzinfo=datetime.timezone.utc)
app.conf.beat_schedule = {"hourly": {
    "task": "tasks.note", "schedule": 3600, "last_run_at": long_ago,
    "args": [str(app.now().utcoffset())],
}}
"""
    write_app(windows, "celery", url_of(request, store), more=schedule)
    start_worker(windows, "celery")
    beat = windows.module("celery", "-A", "tasks", "beat", "-l", "DEBUG", "--pidfile", "beat.pid")
    assert wait_for(lambda: whole_lines(windows.folder / "notes")) == ["5:30:00\r"]
    beat.expect("Waking up in 5.00 minutes")
    beat.ctrl_c()
    assert beat.wait() == 0
    assert "Traceback" not in beat.output
    assert not (windows.folder / "beat.pid").exists()


def test_a_pid_file_locks_only_while_its_process_runs(windows):
    write_app(windows, "celery")
    command = "celery", "-A", "tasks", "beat", "-l", "INFO", "--pidfile", "beat.pid"
    first = windows.module(*command).expect("beat: Starting")
    assert "already exists" in windows.run(*command, code=73)
    assert first.popen.poll() is None
    first.popen.kill()
    first.wait()
    windows.module(*command).expect("Stale pidfile").expect("beat: Starting")


def test_native_beat_uses_time_zones_and_stops_at_ctrl_c(windows):
    schedule = """
from taskmq.schedule import cron
app.schedule(cron("tasks.note", "0 9 1 1 *", tz="Europe/Paris", args=["x"]))
"""
    write_app(windows, "taskmq", more=schedule)
    beat = windows.module("taskmq", "-A", "tasks", "beat")
    wait_for(lambda: "Europe/Paris" in windows.run("taskmq", "-A", "tasks", "schedule", "list"))
    wait_for(lambda: beat.output)
    beat.ctrl_c()
    assert beat.wait() == 0


@pytest.mark.parametrize("api", ["celery", "taskmq"])
def test_ctrl_c_ends_the_wait_for_a_result(windows, api):
    write_app(windows, api)
    program = "import tasks; job = tasks.echo.delay(1); print('sent'); job.get()"
    client = windows.start("python", "-c", program).expect("sent")
    client.ctrl_c()
    client.expect("KeyboardInterrupt")


@pytest.mark.parametrize("form", ["file://{}", "file:///{}"])
def test_file_payloads(windows, form):
    folder = windows_path(windows.folder).replace("\\", "/")
    store = form.format(f"{folder}/payloads")
    options = f"payload_store={store!r}, offload_above=1000"
    write_app(windows, "taskmq", f"sqlite:///{folder}/jobs.db", options)
    start_worker(windows, "taskmq")
    program = "import tasks; text = 'é' * 500_000; print(tasks.echo.delay(text).get(60) == text)"
    assert windows.python(program) == "True"
    assert len(list((windows.folder / "payloads").glob("*/*"))) == 2


def test_a_payload_can_be_stored_again_while_it_is_read(windows):
    program = r"""
        import glob
        from taskmq.payloads import open_payload_store
        store, name = open_payload_store("file://payloads"), "job.a." + "0" * 32
        store.put(name, b"\r\n\x1a\n")
        with open(*glob.glob("payloads/*/*"), "rb"):
            store.put(name, b"\r\n\x1a\n")
        print(store.get(name), len(list(store.stored())))
    """
    assert windows.python(program) == r"b'\r\n\x1a\n' 1"
    assert len(list((windows.folder / "payloads").glob("*/*"))) == 1


def test_a_closed_sqlite_store_can_be_deleted(windows):
    write_app(windows, "taskmq")
    program = "import os, tasks; tasks.echo.delay(1); tasks.app.close()"
    windows.python(program)
    windows.python(f"{program}; os.remove('jobs.db')")
    assert not (windows.folder / "jobs.db").exists()


@pytest.mark.parametrize(
    "command",
    [
        "celery -A tasks worker --detach",
        "celery -A tasks beat --detach",
        "celery -A tasks worker --uid nobody",
        "celery -A tasks worker --reload",
        "celery -A tasks worker --health-socket health",
        "celery multi start 2",
        "taskmq -A tasks worker --pool processes",
        "taskmq -A tasks worker --reload",
        "taskmq health --socket health",
    ],
)
def test_what_needs_unix_is_refused(windows, command):
    write_app(windows, command.split()[0])
    process = windows.start(*command.split())
    assert process.wait() in (2, 78)
    assert "needs Unix" in process.output
    assert "Traceback" not in process.output
