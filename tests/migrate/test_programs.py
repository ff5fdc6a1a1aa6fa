"""Command lines of workers, moved to the engine's program: which its parser takes."""

import shlex

import pytest
from tests.migrate.tools import migrate

from taskmq.cli.parser import build_parser

APP = 'from celery import Celery\n\napplication = Celery("shop")\n'
WORKERS = {
    "celery -A shop worker": "taskmq -A shop:application worker",
    "celery --app=shop.core worker": "taskmq --app=shop.core:app worker",
    "celery -Ashop:application worker": "taskmq --app=shop:application worker",
    "celery -A proj.inner worker": "taskmq -A proj.inner:app worker",
    "celery -A proj worker": "taskmq -A proj.celery:app worker",
    "python -m celery -A shop worker": "python -m taskmq -A shop:application worker",
    "exec /venv/bin/celery -A shop worker -lWARN": "exec /venv/bin/taskmq -A shop:application "
    "worker --log-level=warning",
    "celery -A shop worker -l DEBUG -c 4 -Q a,b": "taskmq -A shop:application worker --log-level "
    "debug -c 4 -Q a,b",
    "celery -A shop worker -c4 --pool=solo": "taskmq -A shop:application worker --concurrency=4 "
    "--pool=solo",
    "celery -A shop worker -n w1@%h -O fair -E": "taskmq -A shop:application worker --node w1@%h",
    "celery -A shop worker -n %h --concurrency 2": "taskmq -A shop:application worker "
    "--node %h --concurrency 2",
    "celery -A shop worker --autoscale=10,3": "taskmq -A shop:application worker --autoscale=3,10",
    "celery -A shop worker --max-tasks-per-child 5 --max-memory-per-child=300000": "taskmq -A "
    "shop:application worker --max-jobs-per-child 5 --max-memory-per-child=300000K",
    "celery -A shop worker -B --without-gossip --without-mingle --prefetch-multiplier=1": "taskmq "
    "-A shop:application worker",
    "celery -A shop beat -l info --max-interval 5": "taskmq -A shop:application beat "
    "--log-level info",
    "celery -A shop beat -f b.log --pidfile b.pid --uid=me -S django": "taskmq -A shop:application "
    "beat --logfile b.log --pidfile b.pid --uid=me",
    "celery -A $APP --workdir src worker --time-limit=9 --purge -X a": "taskmq -A $APP --workdir "
    "src worker --task-hard-timeout=9 --purge --exclude-queues a",
    "celery -A shop status": "taskmq -A shop:application status",
}
LEFT = (
    "celery -A shop worker -P mine:Pool",
    "celery -A shop worker --loglevel=loud",
    "celery -A shop beat -S own.Scheduler",
    "celery -A shop inspect active",
    "celery -A shop inspect ping -d celery@other",
    "celery -A shop flower --auth=.*@example.org",
    "celery -A shop flower --certfile a.pem",
    "celery -A shop flower --conf=settings.py",
    'watchfiles celery.__main__.main --args "$ARGS"',
    "pkill -9 celery",
    "pkill -f 'celery worker'",
    "ps ax | grep 'celery worker'",
    'celery -A shop "$@"',
    "flower -A shop --port=5555",
    "python -m flower -A shop",
    "celery multi start w1 -A shop",
    "celery -A shop worker -I extra",
    "./manage.py celery worker -l info",
    "celery -A shop worker -- worker.concurrency=4",
    "$CELERY_BIN -A shop worker",
)
OTHERS = {
    "shop/__init__.py": APP,
    "shop/core.py": APP.replace("application", "app"),
    "proj/__init__.py": "from .inner import app as celery_app\n",
    "proj/celery.py": APP.replace("application", "app"),
    "proj/inner.py": APP.replace("application", "app"),
}


def moved(command: str, path: str = "start.sh", before: str = "", unsafe: bool = False) -> str:
    run = migrate(
        {path: f"{before}{command}\n", **OTHERS}, to="native", only=("TMQ150",), unsafe=unsafe
    )
    assert not run.result.failed
    again = migrate(run.files, to="native", only=("TMQ150",), unsafe=unsafe)
    assert again.files == run.files
    return run.files[path].removeprefix(before).rstrip("\n")


@pytest.mark.parametrize("command", WORKERS)
def test_a_command_that_the_engine_takes(command: str) -> None:
    after = moved(command)
    added = [] if " -B" in command else ["--no-scheduler"]
    assert after == WORKERS[command].replace(" worker", " ".join([" worker", *added]))
    words = shlex.split(after)
    program = next(n for n, word in enumerate(words) if word.endswith("taskmq"))
    build_parser().parse_args(words[program + 1 :])


@pytest.mark.parametrize("command", LEFT)
def test_a_command_that_stays(command: str) -> None:
    marker, line = moved(command).splitlines()
    assert marker.startswith("# TODO(taskmq-migrate TMQ150): ")
    assert line == command


@pytest.mark.parametrize(
    ("command", "ending"),
    [
        ("celery -A other beat", "-A other beat"),
    ],
)
def test_a_command_that_may_change_waits_for_unsafe(command: str, ending: str) -> None:
    assert moved(command) == command
    assert moved(command, unsafe=True).startswith("taskmq -A ")
    assert moved(command, unsafe=True).endswith(ending)


@pytest.mark.parametrize("rest", ["2>/dev/null", "> out.log 2>&1", "--log-level $LEVEL"])
def test_redirections_and_variables_stay(rest: str) -> None:
    command = f"celery -A shop beat --pidfile= {rest.replace('log-level', 'loglevel')}"
    assert moved(command) == f"taskmq -A shop:application beat {rest}"


@pytest.mark.parametrize(("given", "level"), [("INFO", "info"), ("Warn", "warning")])
def test_the_engine_takes_a_log_level_as_celery_spells_it(given: str, level: str) -> None:
    for program in ("worker", "beat"):
        assert build_parser().parse_args([program, "--log-level", given]).log_level == level


def test_every_form_of_file() -> None:
    for path, before in (
        ("Procfile", "worker: "),
        ("Dockerfile", "FROM python:3.12\nCMD "),
        ("w.service", "[Service]\nExecStart="),
        ("supervisord.conf", "[program:w]\ncommand="),
        ("compose.yaml", "services:\n  w:\n    command: "),
        ("values.yaml", "w:\n  command: "),
        ("Makefile", "w:\n\t"),
    ):
        found = moved("celery -A shop worker -E", path, before)
        assert found == "taskmq -A shop:application worker --no-scheduler", path
    listed = '["celery", "-A", "shop", "worker", "-l", "INFO"]'
    after = '["taskmq", "-A", "shop:application", "worker", "--no-scheduler", '
    after += '"--log-level", "info"]'
    assert moved(listed, "Dockerfile", "FROM python:3.12\nCMD ") == after
    assert moved(listed, "compose.yaml", "services:\n  w:\n    command: ") == after
    assert moved(listed, "run.py", "import subprocess\n\nargs = ") == after


def test_lines_that_are_continued_keep_their_form() -> None:
    after = moved("celery -A shop \\\n    worker \\\n    -E \\\n    -c 2")
    assert after == "taskmq -A shop:application \\\n    worker --no-scheduler \\\n    -c 2"


APP_PATH = "-A shop:application"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (
            """celery -A shop -b "$URL" flower --basic_auth="$A:$B c" --port 80 --debug""",
            f"""taskmq {APP_PATH} web --flower-defaults --basic-auth="$A:$B c" --port 80""",
        ),
        (
            "celery --broker=redis://db/1 flower --address=::1 --url_prefix=jobs",
            "taskmq --transport=redis://db/1 web --flower-defaults --host=::1 --url-prefix=jobs",
        ),
        ("celery -A shop inspect ping", f"taskmq {APP_PATH} ping"),
        (
            "celery -A shop inspect -t 5 ping -d celery@$HOSTNAME",
            f"taskmq {APP_PATH} ping --timeout 5 --local",
        ),
        (
            "REMAP_SIGTERM=SIGQUIT celery -A shop worker -B -Q a",
            f"REMAP_SIGTERM=SIGQUIT taskmq {APP_PATH} worker --shutdown-timeout 1 -Q a",
        ),
    ],
)
def test_other_commands_keep_their_options(before: str, after: str) -> None:
    assert moved(before) == after
    words = shlex.split(after)
    build_parser().parse_args(words[words.index("taskmq") + 1 :])


@pytest.mark.parametrize(
    "line",
    [
        "watchfiles --filter python PROGRAM.__main__.main --args 'ARGS' src",
        'watchfiles --args="ARGS" PROGRAM.__main__.main',
        "watchgod PROGRAM.__main__.main --args ARGS",
        "watchfiles 'PROGRAM ARGS' src",
        "watchmedo auto-restart -d . -p '*.py' -R -- PROGRAM ARGS",
        "watchmedo shell-command --command='PROGRAM ARGS' .",
        'nodemon -e py --exec "PROGRAM ARGS"',
    ],
)
def test_a_command_behind_a_file_watcher(line: str) -> None:
    before = line.replace("PROGRAM", "celery").replace(
        "ARGS", "-A shop beat -l INFO --max-interval 5"
    )
    after = line.replace("PROGRAM", "taskmq").replace("ARGS", f"{APP_PATH} beat --log-level info")
    assert moved(before) == after


def test_escaped_quotes_behind_a_file_watcher_stay() -> None:
    line = 'watchfiles {}.__main__.main \\\n  --args \\\n  "{}=\\"$A:$B\\""'
    before = line.format("celery", '-b \\"$URL\\" -A shop flower --basic_auth')
    assert moved(before) == line.format("taskmq", f" {APP_PATH} web --flower-defaults --basic-auth")


def test_a_command_in_a_python_string() -> None:
    code = 'cmd = "{} beat"\nlog("celery worker started")\nrun_process(".", target=cmd)'
    assert moved(code.format("celery -A shop"), "dev.py") == code.format(f"taskmq {APP_PATH}")


@pytest.mark.parametrize(
    ("path", "line"),
    [
        ("start.sh", 'exec PROGRAM -A $APP workerFLAG -l INFO "$@"'),
        ("start.sh", "PROGRAM -A $APP workerFLAG --autoscale $MOST,2 -P ${POOL:-prefork}"),
        ("start.sh", "PROGRAM -A $APP workerFLAG -n a@%h --pidfile=%n.pid"),
        ("start.sh", "CELERY_APP=shop PROGRAM beatFLAG"),
        ("Dockerfile", 'CMD ["sh", "-c", "PROGRAM -A $APP workerFLAG $OPTIONS"]'),
        ("Dockerfile", 'ENTRYPOINT ["PROGRAM", "-A", "$APP", "worker"ITEM]'),
        ("run.py", 'words = ["PROGRAM", "-A", app, "worker"ITEM]\nwords += ["-P", pool]'),
        ("run.py", 'run(["PROGRAM", "-A", app, "worker"ITEM, *rest])'),
    ],
)
def test_hidden_options_are_left_to_the_engine(path: str, line: str) -> None:
    before = line.replace("PROGRAM", "celery").replace("FLAG", "").replace("ITEM", "")
    after = line.replace("FLAG", " --celery-options").replace("ITEM", ', "--celery-options"')
    assert moved(before, path) == after.replace("PROGRAM", "taskmq")


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("start.sh", 'echo "Run celery -A shop worker first" >&2'),
        ("start.sh", 'notify "Stopping celery beat"'),
        ("start.sh", "cat <<END\n  celery worker  - runs jobs\nEND"),
        ("start.sh", "docker compose up -d celery beat"),
        ("Makefile", 'help:\n\t@echo "start celery & celery beat"'),
        ("ci.yml", "test:\n  - name: celery worker\n    depends_on: [celery, beat]"),
        ("ci.yml", "a: &same celery\nb: &same 2"),
    ],
)
def test_prose_is_left_alone(path: str, text: str) -> None:
    assert moved(text, path) == text


@pytest.mark.parametrize(
    ("script", "still_starts"),
    [
        ("celery -A shop inspect active", False),
        ("$CELERY_BIN -A shop worker", True),
        ("celery -A shop purge -f && celery -A shop worker", False),
        ("$CELERY_BIN -A shop worker --statedb s", False),
        ("celery multi start a -A shop", True),
        ("celery multi start a -A shop -P gevent", False),
    ],
)
def test_a_command_that_would_fail_holds_the_last_step_back(script, still_starts) -> None:
    app = APP.replace('"shop"', '"shop", broker="redis://127.0.0.1:1"')
    app += "@application.task\ndef ping(): ...\n"
    files = migrate({"shop.py": app, "run.sh": f"{script}\n"}, to="native", planned=True).files
    assert ("ConvertedApp" in files["shop.py"]) is still_starts
    assert "TODO(taskmq-migrate TMQ150)" in files["run.sh"]
