"""The marker ``pairs``: CI runs a test with each value of some parameters, not each combination.

    @pytest.mark.pairs("store", "pool")

With five stores and four pools, five of the twenty cases stay, and the rest become ``extended``.
The test's other parameters are scenarios: each scenario still meets every store and every pool.
"""

import zlib
from collections import Counter, defaultdict

import pytest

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


def _case_marks(item):
    return item.callspec.marks if hasattr(item, "callspec") else ()


@pytest.hookimpl(tryfirst=True)  # before -m and -k select
def pytest_collection_modifyitems(items):
    scenarios = defaultdict(lambda: defaultdict(list))
    for item in items:
        marker = item.get_closest_marker("pairs")
        if marker is None or any(each.name in MAY_NOT_RUN for each in _case_marks(item)):
            continue
        given = item.callspec.params if hasattr(item, "callspec") else {}
        if len(set(marker.args)) < 2 or not given.keys() >= set(marker.args):
            raise pytest.UsageError(
                f"{item.nodeid}: the marker pairs must name two or more of the test's parameters "
                f"({', '.join(given)}), got {marker.args}"
            )
        scenario = [repr(value) for name, value in given.items() if name not in marker.args]
        combination = tuple(repr(given[name]) for name in marker.args)
        scenarios[item.parent, item.originalname, tuple(scenario)][combination].append(item)
    for cases in scenarios.values():
        # Tests start at different combinations, so together they try more of them.
        first = next(iter(cases.values()))[0]
        chosen = cover(list(cases), zlib.crc32(first.name.encode()))
        for combination in cases.keys() - chosen:
            for item in cases[combination]:
                item.add_marker("extended")
