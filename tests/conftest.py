"""What every test of the workspace shares: markers by folder, a clean environment, servers.

A test that needs a server asks for it by the name of its program:

    def test_wakes_up_on_enqueue(require_server):
        program = require_server("redis-server")

or for a running one by the fixtures of tests/servers.py. Where the program is missing the test is
skipped, and the run ends with one line that says so. Under CI such a skip is a failure: there,
everything has to be installed.
"""

import contextlib
import gc
import os
import signal
import sys
import warnings
from collections import Counter
from collections.abc import Callable, Generator
from functools import cache
from pathlib import Path
from typing import NoReturn

import hypothesis
import pytest
from tests.case_limits import SAMPLE_EVERY, is_sampled, limit_of
from tests.loggers import loggers_kept
from tests.real_celery import CELERY_5_7, NoCelery, celery_folder
from tests.services import MissingProgram, find_program

from taskmq.tasks import adoption
from taskmq.transactions import reachable

pytest_plugins = [
    "tests.durations",
    "tests.launcher.plugin",
    "tests.leaked_threads",
    "tests.pairs",
    "tests.samples",
    "tests.servers",
    "tests.throttle",
]

HERE = Path(__file__).parent
MARKERS_BY_FOLDER = {
    "conformance": "integration",
    "end_to_end": "integration",
    "engine": "integration",
    "faults": "faults",
    "inventory": "integration",
    "last_step": "integration",
    "migrate": "integration",
    "property": "integration",
}
"""The marker of a folder's tests, except those that are marked ``unit`` in their module."""
QUICK_FOLDERS = ("conformance", "end_to_end", "migrate")
"""`make test` runs these and the ``unit`` tests, unless they are ``slow`` or ``system``. Every
other test gets the marker ``system``."""
STORE_TESTS = tuple(HERE / each for each in ("conformance", "engine/transports", "property"))
"""These test each store's own code, so CI runs them on every store, within `case_limits.py`."""
MISSING_SERVER = "missing server: "
# Coverage is of the engine, and its own tests have to reach it: tracing would cost those of the
# shim, of the codemod and of the tools half of their time.
UNTRACED = (
    "compat",
    "differential",
    "install",
    "inventory",
    "last_step",
    "migrate",
    "shim",
    "typing",
)
# The folders whose processes are traced as well: what they run is seen nowhere else. The simulation
# is seen in one that a property test starts.
TRACED_PROCESSES = ("bench", "docs", "engine", "property")
COVERAGE_OF_PROCESSES = ("COVERAGE_PROCESS_START", "COVERAGE_PROCESS_CONFIG")


def under_ci() -> bool:
    return os.environ.get("CI", "").lower() not in ("", "0", "false")


def unavailable(reason: str) -> NoReturn:
    """Skip a test that lacks a prerequisite. CI has to run every test, so there it fails."""
    if under_ci():
        pytest.fail(f"{reason} (required under CI)", pytrace=False)
    pytest.skip(reason)


def pytest_configure() -> None:
    """A developer's own settings never decide an outcome; two busy cores break no deadline."""
    for name in [each for each in os.environ if each.startswith(("TASKMQ_", "CELERY_", "PG"))]:
        del os.environ[name]
    # With it, `print` writes each argument apart, and another process's output can split the line.
    os.environ.pop("PYTHONUNBUFFERED", None)
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # Of a shell's background job. Whoever is started here would ignore it as well.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    hypothesis.settings.register_profile(
        "taskmq",
        deadline=None,
        suppress_health_check=[hypothesis.HealthCheck.too_slow],
        derandomize=under_ci(),
        print_blob=True,
    )
    hypothesis.settings.load_profile("taskmq")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Almost all that collection creates stays alive, so looking for garbage only slows it."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    folder = folder_of(item)
    if folder in MARKERS_BY_FOLDER and not item.get_closest_marker("unit"):
        item.add_marker(MARKERS_BY_FOLDER[folder])
    if folder in UNTRACED:
        item.add_marker("no_cover")
    if tests_each_store(item.path):
        item.add_marker("every_environment")
    if limit := limit_of(name_of_file(item.path), item.name.partition("[")[0]):
        item.add_marker(pytest.mark.at_most(limit))
    if is_sampled(name_of_file(item.path)):
        item.add_marker(pytest.mark.sample(SAMPLE_EVERY))
    is_quick = folder in QUICK_FOLDERS or item.get_closest_marker("unit")
    if not (is_quick and may_have_quick_tests(item.path)) or item.get_closest_marker("slow"):
        item.add_marker("system")
    if item.get_closest_marker("system") and has_only_quick_tests(item.path):
        raise pytest.UsageError(
            f"{item.nodeid} is a system test, which `make test-system` would not find: "
            "write its marker, slow or system, in its own file"
        )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Spare `make test` and `make test-system` the import of files that only the other runs."""
    if not collection_path.match("test_*.py"):
        return None
    selection = config.getoption("markexpr")
    if selection == "not system and not extended":
        return not may_have_quick_tests(collection_path) or None
    if selection == "system and not extended":
        return has_only_quick_tests(collection_path) or None
    return None


@cache
def has_only_quick_tests(path: Path) -> bool:
    text = path.read_bytes()
    is_quick = folder_of_file(path) == "migrate" or b"\npytestmark = pytest.mark.unit\n" in text
    return is_quick and b"mark.slow" not in text and b"mark.system" not in text


@cache
def may_have_quick_tests(path: Path) -> bool:
    return folder_of_file(path) in QUICK_FOLDERS or b"mark.unit" in path.read_bytes()


@cache
def tests_each_store(path: Path) -> bool:
    return any(path.is_relative_to(each) for each in STORE_TESTS)


def folder_of(item: pytest.Item) -> str:
    """Of the tests; empty for a test from elsewhere."""
    return folder_of_file(item.path)


def folder_of_file(path: Path) -> str:
    return name_of_file(path).partition("/")[0]


@cache
def name_of_file(path: Path) -> str:
    return path.relative_to(HERE).as_posix() if path.is_relative_to(HERE) else ""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Coverage of processes: around the fixtures too, which start them for all of a module."""
    folder = folder_of(item)
    marked = folder != "property" and item.get_closest_marker("no_cover")
    traced = folder in TRACED_PROCESSES and not marked
    with pytest.MonkeyPatch.context() as patch:
        if not traced:
            for name in COVERAGE_OF_PROCESSES:
                patch.delenv(name, raising=False)
        return (yield)


@pytest.fixture(autouse=True, scope="module")
def _short_garbage_collections() -> None:
    """Exempt what earlier modules left from collection: scanning it paused tests for seconds."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def _loggers_kept_by_test() -> Generator[None]:
    with loggers_kept():
        yield


@pytest.fixture(autouse=True, scope="module")
def _loggers_kept_by_module() -> Generator[None]:
    """Where all tests of a module share a worker."""
    with loggers_kept():
        yield


@pytest.fixture(autouse=True, scope="session")
def _steps_do_not_search_pytest() -> Generator[None]:
    """A step searches its stack for database connections. Through pytest it would reach every
    collected test, which takes seconds for each step."""
    closed = reachable.CLOSED_PACKAGES | {"_pytest", "pluggy", "pytest", "xdist", "execnet"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reachable, "CLOSED_PACKAGES", closed)
        yield


@pytest.fixture(autouse=True)
def _no_failover_across_tests():
    """A process remembers a replica's refusal, and then makes more calls and probes."""
    yield
    if demotion := sys.modules.get("taskmq.transports.redis.demotion"):
        demotion._refusals.clear()
    if sentinels := sys.modules.get("taskmq.transports.redis.sentinels"):
        while sentinels._shared:
            sentinels._shared.popitem()[1].close()


@pytest.fixture(autouse=True)
def _no_adoption_across_tests(request: pytest.FixtureRequest) -> Generator[None]:
    """App-less native tasks and Celery apps are process-wide: keep those of other tests apart."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(adoption, "_tasks", type(adoption._tasks)())
        patch.setattr(adoption, "_adopter", None)
        if folder_of(request.node) != "shim":
            patch.setattr(adoption, "FRONT_END", "")
        yield


@pytest.fixture(scope="session")
def require_server() -> Callable[[str], Path]:
    """Gives the path of a server's program; skips the test, or fails it under CI, without it."""

    def require(program: str) -> Path:
        with contextlib.suppress(MissingProgram):
            return find_program(program)
        if under_ci():
            pytest.fail(f"{MISSING_SERVER}{program} has to be installed under CI", pytrace=False)
        pytest.skip(f"{MISSING_SERVER}{program}")

    return require


@pytest.fixture(scope="session")
def real_celery() -> Path:
    """The folder of the real Celery 5.7, for ``PYTHONPATH``. It is installed on first use."""
    try:
        return celery_folder(CELERY_5_7)
    except NoCelery as error:
        unavailable(f"the real Celery cannot be installed: {error}")


@pytest.fixture
def as_celery_5_7(monkeypatch: pytest.MonkeyPatch) -> None:
    """The shim follows Celery 5.7, in this process and in those that the test starts."""
    monkeypatch.setenv("TASKMQ_REPLACES", "5.7")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """One line for all the tests that were skipped for want of a server."""
    programs: Counter[str] = Counter()
    for report in terminalreporter.stats.get("skipped", []):
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else ""
        _, found, program = reason.partition(MISSING_SERVER)
        if found:
            programs[program] += 1
    if programs:
        names = ", ".join(f"{name} ({count})" for name, count in sorted(programs.items()))
        tests = "1 test" if sum(programs.values()) == 1 else f"{sum(programs.values())} tests"
        line = f"{tests} skipped because a server is not installed: {names}"
        terminalreporter.write_line(line, yellow=True)
