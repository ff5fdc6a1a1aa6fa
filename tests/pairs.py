"""Choose the cases that CI runs: each value of some parameters, but not each combination.

    @pytest.mark.pairs("store", "pool")

With five stores and four pools, five of the twenty cases stay, and the rest become ``extended``.
The test's other parameters are scenarios: each scenario still meets every store and every pool.

    pytestmark = pytest.mark.rotate("store")

The file's tests take turns: each scenario meets one store, and the file meets them all.

    @pytest.mark.extended_cases("disk", "spawn-*")

The cases whose ids match these patterns become ``extended``, also those that a fixture makes.

A system test needs no marker: of the cases that are left, each scenario keeps one environment
(`tests/environments.py`), and a file's scenarios take turns. With the marker ``every_environment``
a test keeps them all.

    @pytest.mark.at_most(2)

Of the cases that are left after all this, two stay: those whose values the file has used least.

    @pytest.mark.sample(4)

Of a file's system tests that are still left, every fourth stays.
`tests/conftest.py` sets these two markers from `tests/case_limits.py`.
"""

import zlib
from collections import Counter, defaultdict
from fnmatch import fnmatchcase

import pytest
from tests.environments import is_environment

MAY_NOT_RUN = ("extended", "skip", "skipif", "xfail")
"""A case with one of these markers does not count for its values."""


def cover(combinations, start):
    """A few of the combinations that contain every value. ``start`` selects the first one."""
    start %= len(combinations)
    candidates = combinations[start:] + combinations[:start]
    values = {value for each in combinations for value in enumerate(each)}
    chosen, uses = [], Counter()

    def repeats(combination):
        counts = [uses[value] for value in enumerate(combination)]
        return sum(map(bool, counts)), sum(counts)

    while len(uses) < len(values):
        chosen.append(min(candidates, key=repeats))
        uses.update(enumerate(chosen[-1]))
    return chosen


def _parameters(item):
    return item.callspec.params if hasattr(item, "callspec") else {}


def _may_not_run(item):
    marks = item.callspec.marks if hasattr(item, "callspec") else ()
    return any(each.name in MAY_NOT_RUN for each in marks)


def _scenario(item, names):
    others = [repr(value) for name, value in _parameters(item).items() if name not in names]
    return item.parent, item.originalname, *others


def _paired(items):
    """For each scenario, its cases by combination."""
    scenarios = defaultdict(lambda: defaultdict(list))
    for item in items:
        marker = item.get_closest_marker("pairs")
        if marker is None or _may_not_run(item):
            continue
        if item.get_closest_marker("extended_cases"):
            raise pytest.UsageError(f"{item.nodeid}: use either pairs or extended_cases")
        given = _parameters(item)
        if len(set(marker.args)) < 2 or not given.keys() >= set(marker.args):
            raise pytest.UsageError(
                f"{item.nodeid}: the marker pairs must name two or more of the test's parameters "
                f"({', '.join(given)}), got {marker.args}"
            )
        combination = tuple(repr(given[name]) for name in marker.args)
        scenarios[_scenario(item, marker.args)][combination].append(item)
    return scenarios.values()


def _rotated(items):
    """For each file, its cases by scenario and value. A test's own marker ``pairs`` wins."""
    files = defaultdict(lambda: defaultdict(list))
    for item in items:
        marker = item.get_closest_marker("rotate")
        if marker is None or any(map(item.get_closest_marker, ("pairs", *MAY_NOT_RUN))):
            continue
        (name,) = marker.args
        if name in (given := _parameters(item)):
            files[item.path][_scenario(item, [name]), repr(given[name])].append(item)
    return files.values()


def _by_environment(items):
    """For each scenario of a system test, its cases by environment."""
    tests = defaultdict(list)
    for item in items:
        is_exempt = any(map(item.get_closest_marker, ("every_environment", *MAY_NOT_RUN)))
        if item.get_closest_marker("system") and not is_exempt:
            tests[item.parent, item.originalname].append(item)
    scenarios = defaultdict(lambda: defaultdict(list))
    for test in tests.values():
        given = [_parameters(item) for item in test]
        names = [name for name in given[0] if all(is_environment(name, row[name]) for row in given)]
        for item, row in zip(test, given, strict=True) if names else ():
            scenarios[_scenario(item, names)][tuple(row[name] for name in names)].append(item)
    return scenarios.values()


def _first(cases):
    return next(iter(cases.values()))[0]


def _start(cases):
    """Tests start at different combinations, so together they try more of them."""
    return zlib.crc32(_first(cases).name.encode())


def _keep(cases, chosen):
    for combination in cases.keys() - chosen:
        for item in cases[combination]:
            item.add_marker("extended")


def _keep_one_environment(items):
    """Each scenario takes the environment that its file has used least."""
    files = defaultdict(Counter)
    for cases in _by_environment(items):
        uses, start = files[_first(cases).path], _start(cases) % len(cases)
        candidates = [*cases][start:] + [*cases][:start]
        chosen = min(candidates, key=lambda values, uses=uses: sum(uses[each] for each in values))
        uses.update(chosen)
        _keep(cases, [chosen])


def _values(item):
    """Other objects have no name that is the same in every process."""
    return [each for each in _parameters(item).items() if isinstance(each[1], str | int)]


def _limited(items):
    """For each test with the marker ``at_most``, the cases that CI would run."""
    tests = defaultdict(list)
    for item in items:
        is_in_ci = not (item.get_closest_marker("extended") or _may_not_run(item))
        if is_in_ci and item.get_closest_marker("at_most"):
            tests[item.parent, item.originalname].append(item)
    return tests.values()


def _keep_at_most(items):
    """A test's cases differ as much as they can, and then the file's tests take turns."""
    files = defaultdict(Counter)
    for cases in _limited(items):
        (limit,) = cases[0].get_closest_marker("at_most").args
        counters = Counter(), files[cases[0].path]

        def repeats(item, counters=counters):
            return [sum(uses[each] for each in _values(item)) for uses in counters]

        cases.sort(key=lambda item: zlib.crc32(item.name.encode()))
        for _ in range(min(limit, len(cases))):
            cases.remove(chosen := min(cases, key=repeats))
            for uses in counters:
                uses.update(_values(chosen))
        for item in cases:
            item.add_marker("extended")


def _keep_samples(items):
    """A file's first system test stays, and then every n-th."""
    counts = Counter()
    for item in items:
        marker = item.get_closest_marker("sample")
        is_in_ci = not (item.get_closest_marker("extended") or _may_not_run(item))
        if marker and is_in_ci and item.get_closest_marker("system"):
            if counts[item.path] % marker.args[0]:
                item.add_marker("extended")
            counts[item.path] += 1


@pytest.hookimpl(tryfirst=True)  # before -m and -k select
def pytest_collection_modifyitems(items):
    for item in items:
        marker = item.get_closest_marker("extended_cases")
        if marker and any(fnmatchcase(item.callspec.id, pattern) for pattern in marker.args):
            item.add_marker("extended")
    for cases in (*_paired(items), *_rotated(items)):
        _keep(cases, cover(list(cases), _start(cases)))
    _keep_one_environment(items)
    _keep_at_most(items)
    _keep_samples(items)
