"""The table of add-ons in the manual, from a run of the suite ``addons``."""

from __future__ import annotations

import ast

from .catalog import Catalog
from .places import ADDON_PROGRAMS, ADDONS_PAGE
from .report import replace_marked
from .results import PASSED, Run

SUITE = "addons"


def write_addons(run: Run, catalog: Catalog) -> None:
    replace_marked(ADDONS_PAGE, addons_table(run, catalog))


def addons_table(run: Run, catalog: Catalog) -> str:
    """A program is named after its distribution, and its docstring says what it compares."""
    pins = (*catalog.packages, *catalog.suite(SUITE).overlay)
    versions = dict(pin.split("==") for pin in pins if "==" in pin)
    lines = ["| Add-on | Version | Compared | Outcome |", "|---|---|---|---|"]
    for test, result in run.results.items():
        program = test.partition("[")[2].rstrip("]")
        compared = ast.get_docstring(ast.parse((ADDON_PROGRAMS / f"{program}.py").read_text()))
        name = program.replace("_", "-")
        outcome = "same" if result.outcome == PASSED else "**differs**"
        lines.append(f"| {name} | {versions[name]} | {compared} | {outcome} |")
    measured = f"Measured on {run.started_at[:10]} against Celery {run.version}."
    return "\n".join([*lines, "", measured, ""])
