"""Measure each test file for `tools/costs.py`, and start the longest files first.

A file stays in one process, so a long one that started last would keep the other processes idle.
`make durations` writes ``durations.json`` from the last run.
"""

import json
from collections import Counter
from pathlib import Path

import pytest

RECORDED = Path(__file__).with_name("durations.json")


def pytest_addoption(parser):
    text = "append the seconds of each test file to this file"
    parser.addoption("--costs", type=Path, metavar="FILE", help=text)


def pytest_configure(config):
    if config.getoption("costs") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.getoption("costs")))


@pytest.hookimpl(trylast=True)  # pytest itself brings tests of the same servers together first
def pytest_collection_modifyitems(items):
    seconds = json.loads(RECORDED.read_text())
    items.sort(key=lambda item: -seconds.get(file_of(item), 0))


def file_of(test):
    return test.nodeid.partition("::")[0]


class Recorder:
    def __init__(self, ledger):
        self._ledger, self._seconds = ledger, Counter()

    def pytest_runtest_logreport(self, report):
        self._seconds[file_of(report)] += report.duration

    def pytest_sessionfinish(self):
        with self._ledger.open("a") as ledger:
            for name, seconds in self._seconds.items():
                ledger.write(f"file\t{name}\t{seconds:.2f}\n")
