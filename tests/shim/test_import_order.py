"""The ``celery`` package has no large import cycle, and a program may import any module first."""

import grimp
import pytest

pytestmark = [pytest.mark.integration, pytest.mark.real_start, pytest.mark.no_cover]

LARGEST_CYCLE = 35
"""Celery's own. Imports in functions count, and those under ``TYPE_CHECKING`` do not."""

IMPORT_EACH_FIRST = """
import importlib, json, os, sys, traceback
import billiard, click, kombu.entity, msgspec, taskmq.app

def check(name):
    try:
        importlib.import_module(name)
    except ImportError as error:
        cause = error.__cause__ or error
        if (getattr(cause, "name", None) or "celery").startswith(("celery", "taskmq")):
            raise
    from celery._state import get_current_app
    assert get_current_app().main == "default"

failed = []
for name in {names!r}:
    if os.fork() == 0:
        try:
            check(name)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    if os.wait()[1]:
        failed.append(name)
print(json.dumps(failed))
"""
ENTRY_POINTS = [
    "celery._bridge.engine",
    "celery._bridge.engine_app",
    "celery._state",
    "celery.app.trace",
    "celery.backends.base",
    "celery.beat",
    "celery.bin.celery",
    "celery.canvas",
    "celery.events",
    "celery.result",
    "celery.signals",
    "celery.worker.request",
]
NEED_DJANGO_SETTINGS = ("celery._bridge.native.django_rows",)


@pytest.fixture(scope="module")
def graph():
    packages = "celery", "taskmq_celery"
    return grimp.build_graph(*packages, exclude_type_checking_imports=True, cache_dir=None)


def test_the_largest_import_cycle_is_small(graph):
    largest = max(
        (
            graph.find_upstream_modules(module) & graph.find_downstream_modules(module) | {module}
            for module in graph.modules
        ),
        key=len,
    )
    assert len(largest) <= LARGEST_CYCLE, sorted(largest)


def test_the_usual_entry_points_can_be_imported_first(launcher):
    assert launcher.ask(IMPORT_EACH_FIRST.format(names=ENTRY_POINTS)) == []


@pytest.mark.extended
@pytest.mark.parametrize("part", range(8))
def test_every_module_can_be_imported_first(launcher, graph, part):
    names = sorted(graph.find_descendants("celery") - {*NEED_DJANGO_SETTINGS})[part::8]
    assert launcher.ask(IMPORT_EACH_FIRST.format(names=names)) == []
