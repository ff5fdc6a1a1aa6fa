"""Run the real worker and a real store through seeded random schedules, checking every step.

>>> report = simulate(seed=7, steps=400, transport="memory")
>>> assert not report.violations, report

``docs/explanation/simulation.md`` describes what is simulated and checked, and what is not covered.

- ``schedule``, ``profile`` and ``workload`` derive the actions and jobs from a seed.
- ``simulator`` performs the actions: those of ``clients``, and those of the ``fleet`` of workers.
- ``model`` is the reference store, built from ``lifecycle``, ``graph``, ``flow`` and ``capacity``.
- ``wrappers``, ``checker``, ``audit`` and ``run_tracker`` compare the real system with the model.
"""

from __future__ import annotations

from .report import Report
from .rules import RULES, Violation
from .run import replay, simulate
from .schedule import Move, Schedule
from .shrink import shrink

__all__ = [
    "RULES",
    "Move",
    "Report",
    "Schedule",
    "Violation",
    "replay",
    "shrink",
    "simulate",
]
