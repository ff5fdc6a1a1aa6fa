"""Runs cases of the conformance suite as tests."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from taskmq.testing.conformance import Case, Status, run_case

Conform = Callable[[Case, str], None]
SYSTEM_FACETS = ("concurrency", "durability", "listen")
"""Their cases start processes or repeat races, and take a third of the suite's time."""


def pytest_itemcollected(item: pytest.Item) -> None:
    case = item.callspec.params.get("case") if hasattr(item, "callspec") else None
    if case is not None and case.facet in SYSTEM_FACETS:
        item.add_marker("system")


@pytest.fixture
def conform() -> Conform:
    """Check one case against a target; what the transport's capabilities rule out is skipped."""

    def check(case: Case, target: str) -> None:
        outcome = run_case(case, target)
        if outcome.error is not None:
            raise outcome.error
        if outcome.status is Status.SKIPPED:
            assert outcome.detail.startswith("not "), "our stores have every optional operation"
            pytest.skip(outcome.detail)

    return check
