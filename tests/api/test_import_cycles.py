"""The engine's imports with annotations counted, which the import contracts leave out."""

import re
from pathlib import Path

import grimp
import pytest
from importlinter.api import read_configuration

pytestmark = pytest.mark.unit

MAX_CYCLE = 42
"""`App`, `Task`, `Call`, `Result` and the context name each other, so one cycle is unavoidable. To
keep a module out of it, give it values or a protocol in place of these classes."""
UPWARD = {
    ("call", "client.results.result"),
    ("client.extension_points", "app"),
    ("client.front_end", "app"),
    ("client.results.chain_result", "app"),
    ("client.results.result", "app"),
    ("client.runtime", "app"),
    ("frontend.commands", "cli.celery_options"),
    ("frontend.commands", "cli.main"),
    ("frontend.commands", "cli.probe"),
    ("frontend.commands", "cli.reload"),
    ("frontend.django_beat", "integrations.django.schedule_rows"),
    ("frontend.django_results", "integrations.django.results.models"),
    ("frontend.pyinstaller", "integrations.pyinstaller"),
    ("hooks", "app"),
    ("tasks.adoption", "app"),
    ("tasks.binding", "app"),
    ("tasks.context", "app"),
    ("tasks.context", "client.results.result"),
    ("tasks.registration", "app"),
    ("tasks.spec", "app"),
    ("tasks.task", "app"),
    ("tasks.task", "client.results.result"),
}
"""The imports of a higher floor: annotations, and parts of `frontend` that only the ``celery``
package loads. This set may only shrink."""


@pytest.fixture(scope="module")
def graph():
    return grimp.build_graph("taskmq", cache_dir=None)


@pytest.mark.parametrize(
    "lower",
    [
        "base",
        "codec",
        "jobs",
        "transport",
        "events",
        "admin.masking",
        "payloads",
        "transactions",
        "steps.journal",
    ],
)
def test_a_lower_layer_knows_neither_the_app_nor_the_context(graph, lower):
    for upper in ("taskmq.app", "taskmq.tasks.context"):
        assert graph.find_shortest_chains(f"taskmq.{lower}", upper) == set()


def test_the_cycle_around_the_app_stays_small(graph):
    cycle = graph.find_upstream_modules("taskmq.app") & graph.find_downstream_modules("taskmq.app")
    assert "taskmq.tasks.task" in cycle
    assert len(cycle | {"taskmq.app"}) <= MAX_CYCLE, sorted(cycle)


def test_annotations_point_down_the_floors(graph):
    contracts = read_configuration(str(Path(__file__).parents[2] / "pyproject.toml"))
    [floors] = (
        each["layers"] for each in contracts["contracts_options"] if each["id"] == "engine-layers"
    )
    depth = {name: n for n, floor in enumerate(floors) for name in re.findall(r"\w+", floor)}
    upward = {
        (module.removeprefix("taskmq."), imported.removeprefix("taskmq."))
        for module in graph.find_descendants("taskmq")
        for imported in graph.find_modules_directly_imported_by(module) - {"taskmq"}
        if depth[imported.split(".")[1]] < depth[module.split(".")[1]]
    }
    assert upward == UPWARD
