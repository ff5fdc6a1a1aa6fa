"""Compare a scenario's observations with Celery's."""

import json
from difflib import ndiff

from tests.differential.intended import explained

from .canvas_scenarios import as_outcome


def differences(scenario, theirs, ours):
    """Lines that start with ``-`` for Celery and with ``+`` for taskmq."""
    if scenario.canvas is not None:
        if theirs["seen"] == "not ready" or "raised" in theirs["seen"]:
            return []  # The shim does not copy these faults of Celery 5.6.
        theirs, ours = as_outcome(theirs), as_outcome(ours)
        if explained(scenario.canvas, theirs, ours) is not None:
            return []
    else:
        ours = _without_intended(scenario, theirs, ours)
    return [line for line in ndiff(_lines(theirs), _lines(ours)) if line[0] in "+-"]


def _without_intended(scenario, theirs, ours):
    """The shim reports an ignored task's failure, and a delayed task's revocation, at once."""
    if "option: ignore_result" in scenario.features and "FAILURE" in ours["seen"]:
        ours = ours | {"seen": theirs["seen"]}
    if "call: revoked while it waits" in scenario.features:
        ours = ours | {"worker": [each for each in ours["worker"] if each[0] != "task_revoked"]}
    return ours


def _lines(observed):
    return [
        f"{key}: {json.dumps(each)}"
        for key, value in observed.items()
        for each in (value if key in ("caller", "worker", "ran") else [value])
    ]
