"""What the codemod's tests share."""

import pytest

from taskmq_migrate import project
from taskmq_migrate.scan.discovery import Filter

# The projects that are moved have tests of their own, which run after they were moved.
collect_ignore_glob = ["projects/*"]
_filters = {}


@pytest.fixture(autouse=True)
def _one_filter_for_the_same_rules(monkeypatch):
    """Building it takes half of the time of a run on a small project."""

    def filter_of(rules):
        key = tuple((frozenset(rule.kinds), frozenset(rule.words)) for rule in rules)
        if key not in _filters:
            _filters[key] = Filter(rules)
        return _filters[key]

    monkeypatch.setattr(project, "Filter", filter_of)
