"""Which cases CI runs, in which order, and what a run says about its cost."""

import json
import re
import shutil
import sys
from itertools import product
from pathlib import Path

import pytest
import test_versions
from tests import durations
from tests.case_limits import LIMITS
from tests.pairs import cover

TOP = Path(__file__).parents[2]
PAIRED = """
import pytest

GREEN = pytest.param("green", marks=pytest.mark.extended)

@pytest.mark.pairs({names})
@pytest.mark.parametrize("fault", ["kill", "stop"])
@pytest.mark.parametrize("pool", ["solo", "threads", GREEN])
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_it(store, pool, fault): ...
"""
ROTATED = """
import pytest

pytestmark = pytest.mark.rotate("store")

@pytest.fixture(params=["sqlite", "redis", "postgres"])
def store(): ...

@pytest.fixture(params=["kill", "stop"])
def fault(): ...

def test_without_a_store(): ...
"""
SYSTEM = """
import pytest

pytestmark = [{marks}]

@pytest.mark.parametrize("fault", ["kill", "stop", "pause"])
@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_it(store, fault): ...

@pytest.mark.parametrize("module", ["redis", "psycopg"])
def test_without_environments(module): ...
"""
SAMPLED = """
import pytest
from tests.samples import sample_size

@pytest.mark.parametrize("seed", range(sample_size(6)))
def test_it(seed): ...
"""
PYTEST = ["-m", "pytest", "-q", "-p", "tests.pairs", "-p", "tests.durations", "-p", "tests.samples"]


@pytest.fixture
def project(launcher):
    launcher.environment.update(PYTHONPATH=TOP, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1", TEST_COSTS="")
    markers = ("pairs", "rotate", "extended", "extended_cases", "system", "every_environment")
    markers += ("at_most", "sample")
    launcher.write("\n  ".join(["[pytest]\nmarkers =", *markers]), "pytest.ini")
    launcher.write((TOP / "tools/costs.py").read_text(), "tools/costs.py")
    return launcher


def collected(project, *options, **environment):
    done = project.run_python(*PYTEST, "--collect-only", *options, env=environment, check=True)
    return [line for line in done.stdout.splitlines() if "::" in line]


@pytest.mark.parametrize("sizes", [(5, 4), (2, 6), (1, 3), (3, 2, 4)])
def test_a_cover_has_every_value_in_the_fewest_cases(sizes):
    combinations = list(product(*map(range, sizes)))
    for start in range(len(combinations)):
        chosen = cover(combinations, start)
        assert len(chosen) == max(sizes)
        assert tuple(len(set(values)) for values in zip(*chosen, strict=True)) == sizes


def test_each_scenario_meets_each_store_and_pool_in_a_fixed_choice(project):
    project.write(PAIRED.format(names="'store', 'pool'"), "test_paired.py")
    in_ci = collected(project, "-m", "not extended", PYTHONHASHSEED="1")
    cases = [each.partition("[")[2].rstrip("]").split("-") for each in in_ci]
    assert len(cases) == len({(store, fault) for store, _, fault in cases}) == 6
    assert len({(pool, fault) for _, pool, fault in cases}) == 4
    on_redis = collected(project, "-m", "not extended", "-k", "redis", PYTHONHASHSEED="2")
    assert on_redis == [each for each in in_ci if "redis" in each]
    assert len(collected(project)) == 18


def test_cases_are_extended_by_id_and_a_stale_id_removes_none(project):
    marker = 'extended_cases("redis-*", "*-stop", "renamed")'
    project.write(PAIRED.replace("pairs({names})", marker), "test_listed.py")
    in_ci = {each.partition("[")[2] for each in collected(project, "-m", "not extended")}
    assert in_ci == {f"{s}-{p}-kill]" for s in ("sqlite", "postgres") for p in ("solo", "threads")}


@pytest.mark.parametrize("tests", [1, 2, 7])
def test_in_a_rotation_each_scenario_runs_and_the_file_meets_each_store(project, tests):
    functions = "".join(f"def test_{number}(store, fault): ...\n" for number in range(tests))
    project.write(ROTATED + functions, "test_rotated.py")
    plain, *in_ci = collected(project, "-m", "not extended")
    cases = [re.split(r"[\[-]", each) for each in in_ci]
    assert plain.endswith("::test_without_a_store")
    assert len(cases) == max(3, 2 * tests)
    assert len({(name, fault) for name, _, fault in cases}) == 2 * tests
    assert {store for _, store, _ in cases} == {"sqlite", "redis", "postgres"}
    assert len(collected(project)) == 1 + 6 * tests


def test_each_scenario_of_a_system_test_runs_in_another_environment(project):
    project.write(SYSTEM.format(marks="pytest.mark.system"), "test_live.py")
    *in_ci, first, second = collected(project, "-m", "not extended")
    stores, faults = zip(*(each.partition("[")[2].split("-") for each in in_ci), strict=True)
    assert len(in_ci) == len(set(stores)) == len(set(faults)) == 3
    assert all("without_environments" in each for each in (first, second))
    assert len(collected(project)) == 11


@pytest.mark.parametrize("marks", ["", "pytest.mark.system, pytest.mark.every_environment"])
def test_quick_and_exempt_tests_keep_every_environment(project, marks):
    project.write(SYSTEM.format(marks=marks), "test_live.py")
    assert len(collected(project, "-m", "not extended")) == 11


def test_a_limit_keeps_cases_that_differ(project):
    project.write(SYSTEM.format(marks="pytest.mark.at_most(3)"), "test_limited.py")
    *in_ci, first, second = collected(project, "-m", "not extended")
    stores, faults = zip(*(each.partition("[")[2].split("-") for each in in_ci), strict=True)
    assert len(in_ci) == len(set(stores)) == len(set(faults)) == 3
    assert all("without_environments" in each for each in (first, second))


def test_a_sample_keeps_every_nth_case(project):
    project.write(SYSTEM.format(marks="pytest.mark.system, pytest.mark.sample(1)"), "test_all.py")
    project.write(SYSTEM.format(marks="pytest.mark.system, pytest.mark.sample(2)"), "test_half.py")
    kept = [collected(project, "-m", "not extended", f"test_{x}.py") for x in ("all", "half")]
    assert len(kept[1]) == (len(kept[0]) + 1) // 2 < len(kept[0])


def test_each_limit_names_a_test_that_exists():
    for file, limit in LIMITS.items():
        source = (TOP / "tests" / file).read_text()
        for name in limit if isinstance(limit, dict) else ():
            assert f"def {name}(" in source, f"{file} has no {name}"


def test_only_a_run_without_extended_cases_takes_smaller_samples(project):
    project.write(SAMPLED, "test_sampled.py")
    assert len(collected(project, "-m", "not extended")) == 2
    assert len(collected(project)) == 6


def test_a_skipped_case_does_not_count_for_its_store(project):
    source = PAIRED.format(names="'store', 'pool'").replace("mark.extended", "mark.skip")
    project.write(source, "test_paired.py")
    assert "6 passed" in project.run_python(*PYTEST, "-m", "not extended").stdout


def test_pairs_of_an_unknown_parameter_are_refused(project):
    project.write(PAIRED.format(names="'broker', 'pool'"), "test_paired.py")
    done = project.run_python(*PYTEST)
    assert done.returncode
    assert "must name two or more of the test's parameters" in done.stdout + done.stderr


def test_the_longest_file_starts_first(project):
    seconds = json.loads(durations.RECORDED.read_text())
    files = [max(seconds, key=seconds.get), min(seconds, key=seconds.get), "test_new.py"]
    for name in files:
        project.write("def test_it(): ...", name)
    order = collected(project, "--import-mode=importlib", *reversed(files))
    assert order == [f"{name}::test_it" for name in files]


def test_a_failed_run_keeps_its_status_and_ends_with_one_report(project):
    project.write("def test_it(): assert False", "tests/shop/test_orders.py")
    script = r"""
        printf 'stage\tlint\t90\nfile\ttests/shop/mail/test_send.py\t600\n' >>"$TEST_COSTS"
        "$0" tools/costs.py run "$0" "$@" --costs="$TEST_COSTS"
    """
    done = project.run_python("tools/costs.py", "run", "sh", "-c", script, sys.executable, *PYTEST)
    assert done.returncode == 1
    assert done.stdout.count("The run took") == 1
    assert done.stdout.endswith("FAILED\n")
    for row in ("1.5  lint", "  tests/shop", "10.0  tests/shop/mail/test_send.py", "orders.py"):
        assert f"{row}\n" in done.stdout.partition("== Minutes")[2]

    project.write("", "tests/shop/mail/test_send.py")
    project.write('{"tests/test_deleted.py": 9}', "tests/durations.json")
    project.run_python("tools/costs.py", "durations", check=True)
    recorded = json.loads((project.folder / "tests/durations.json").read_text())
    assert recorded == {"tests/shop/mail/test_send.py": 600}


def test_without_another_python_a_developer_gets_one_line_and_ci_fails(monkeypatch, capsys):
    monkeypatch.setattr(test_versions, "interpreters", list)
    monkeypatch.setattr(shutil, "which", lambda name: None)
    monkeypatch.setenv("CI", "")
    assert test_versions.main([]) == 0
    newest, oldest = capsys.readouterr().out.splitlines()
    assert f"no Python {test_versions.NEWEST}" in newest
    assert f"no Python {test_versions.OLDEST}" in oldest
    monkeypatch.setenv("CI", "true")
    with pytest.raises(SystemExit, match="CI needs Python"):
        test_versions.main([])
