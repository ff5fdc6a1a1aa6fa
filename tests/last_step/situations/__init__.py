"""All situations. Importing a module registers its own."""

from tests.last_step.situation import SITUATIONS

from . import beat, calls, canvases, outages, results, retries, routing, values, workers

__all__ = [
    "SITUATIONS",
    "beat",
    "calls",
    "canvases",
    "outages",
    "results",
    "retries",
    "routing",
    "values",
    "workers",
]
