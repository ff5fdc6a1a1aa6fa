"""A worker's log is complete whichever way the program configures logging."""

import builtins
import sys
import traceback

import pytest
from tests.launcher import run_command

from taskmq.base.introspection.remote_traceback import rebuild_exception
from taskmq.jobs.failures import describe

PROGRAM = """
import logging, logging.config, sys
from taskmq import App, Config, Retry, logs

app = App(Config(transport="sqlite:///jobs.db"))
{setup}

@app.task(name="shop.charge", retry=Retry(max_attempts=1))
def charge(order):
    return {{}}[order]

if __name__ == "__main__":
    print(charge.delay(7).id)
"""
CONSOLE = '"version": 1, "handlers": {"console": {"class": "logging.StreamHandler"}}'
SETUPS = {
    "none": "",
    "basicConfig": "logging.basicConfig()",
    "dictConfig disables loggers": "logging.config.dictConfig({"
    + CONSOLE
    + ', "root": {"handlers": ["console"]}})',
    "a handler on taskmq": "logging.getLogger('taskmq').addHandler(logging.StreamHandler())",
    "its own sink": "app.add_sink(logs.LogSink())",
}


def log_of_failure(folder, setup, *options):
    (folder / "shop.py").write_text(PROGRAM.format(setup=setup))

    def run(*words):
        command = [sys.executable, *words]
        return run_command(command, cwd=folder, timeout=60, preload="taskmq")

    job = run("shop.py").stdout.strip()
    return job, run("-m", "taskmq", "worker", "--app", "shop", "--until-idle", *options).stderr


@pytest.mark.parametrize("setup", SETUPS)
def test_a_failure_is_logged_once_with_task_job_and_traceback(tmp_path, setup):
    job, log = log_of_failure(tmp_path, SETUPS[setup])
    (line,) = [each for each in log.splitlines() if "failed permanently" in each]
    assert (line.count("shop.charge"), line.count(job)) == (1, 1)
    assert log.count("Traceback (most recent call last)") == log.count("return {}[order]") == 1
    assert "has no effect" not in log


def test_a_handler_gets_the_frames_of_a_failure_in_a_child_process(tmp_path):
    setup = """
class Reporter(logging.Handler):
    def emit(self, record):
        if record.exc_info:
            import traceback
            kind, _, trace = record.exc_info
            last = traceback.extract_tb(trace)[-1]
            print("report:", kind.__name__, last.name, last.line, file=sys.stderr)

logging.getLogger().addHandler(Reporter())
"""
    _, log = log_of_failure(tmp_path, setup, "--pool", "processes", "-c", "1")
    assert log.count("report: KeyError charge return {}[order]") == 1


def test_a_log_format_that_cannot_apply_is_reported(tmp_path):
    _, log = log_of_failure(tmp_path, "logging.basicConfig()", "--log-format", "json")
    assert "--log-format json has no effect" in log


@pytest.mark.parametrize("text", ["", "no frames", '  File "\0", line 0, in <x>\n' * 500])
def test_any_traceback_text_gives_an_exception_that_can_be_formatted(text):
    error = rebuild_exception("shop.errors.Refused", "no", text)
    assert traceback.format_exception_only(error) == ["shop.errors.Refused: no\n"]
    assert len(list(traceback.walk_tb(error.__traceback__))) <= 100


def raised(function):
    try:
        function()
    except Exception as error:
        return error
    raise AssertionError("nothing was raised")


def rebuilt(error):
    failure = describe(error)
    return rebuild_exception(failure.type, failure.message, failure.traceback)


def last_frame(error):
    return list(traceback.walk_tb(error.__traceback__))[-1][0]


def look_up():
    return {}["order"]


def charge():
    try:
        try:
            look_up()
        except KeyError:
            int("x")
    except ValueError as error:
        raise OSError("refused") from error


def test_a_rebuilt_exception_has_its_causes_and_its_modules():
    error = rebuilt(raised(charge))
    first = error.__cause__.__context__
    chain = [(type(each).__name__, str(each)[:7]) for each in (error, error.__cause__, first)]
    assert chain == [("OSError", "refused"), ("ValueError", "invalid"), ("KeyError", "'order'")]
    assert last_frame(first).f_code.co_name == "look_up"
    assert last_frame(error).f_globals["__name__"] == __name__


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs exception groups")
def test_a_rebuilt_exception_group_has_its_frames_and_shows_its_members():
    def gather():
        raise builtins.ExceptionGroup("tasks failed", [raised(charge)])

    error = rebuilt(raised(gather))
    assert last_frame(error).f_code.co_name == "gather"
    assert "OSError: refused" in "".join(traceback.format_exception(error))


@pytest.mark.parametrize("flush", ["print('flushed', file=sys.stderr)", "int('flushed')"])
def test_a_child_process_flushes_sentry_before_it_exits(tmp_path, flush):
    (tmp_path / "sentry_sdk.py").write_text(f"import sys\ndef flush(): {flush}")
    _, log = log_of_failure(tmp_path, "import sentry_sdk", "--pool", "processes", "-c", "1")
    assert "flushed" in log
    assert "stopped: 1 job" in log
