"""The engine's imports with annotations counted, which the import contracts leave out."""

import grimp
import pytest

pytestmark = pytest.mark.unit

MAX_CYCLE = 48
"""`App`, `Task`, `Call`, `Result` and the context name each other, so one cycle is unavoidable. To
keep a module out of it, give it values or a protocol in place of these classes."""


@pytest.fixture(scope="module")
def graph():
    return grimp.build_graph("taskmq", cache_dir=None)


@pytest.mark.parametrize(
    "lower", ["support", "model", "events", "masking", "payloads", "transactions", "steps.journal"]
)
def test_a_lower_layer_knows_neither_the_app_nor_the_context(graph, lower):
    for upper in ("taskmq.app", "taskmq.context"):
        assert graph.find_shortest_chains(f"taskmq.{lower}", upper) == set()


def test_the_cycle_around_the_app_stays_small(graph):
    cycle = graph.find_upstream_modules("taskmq.app") & graph.find_downstream_modules("taskmq.app")
    assert "taskmq.tasks" in cycle
    assert len(cycle | {"taskmq.app"}) <= MAX_CYCLE, sorted(cycle)
