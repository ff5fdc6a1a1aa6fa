"""Name the differences between two recordings of a worker's life."""

from itertools import combinations

CALLBACKS = {
    "Request.on_accepted",
    "Request.on_failure",
    "call_soon",
    "command",
    "own message",
    "task_received",
    "task_revoked",
    "task_unknown",
    "timer",
}
"""The calls whose moment depends on the messages. They have no fixed order."""
AROUND_TASKS = {"task_failure", "task_postrun", "task_prerun", "task_success"}
UNORDERED = CALLBACKS | AROUND_TASKS | {"heartbeat_sent"}


def differences(celerys, ours):
    celerys, ours = _first_calls(celerys), _first_calls(ours)
    shared = [key for key in celerys if key in ours]
    return {
        *(f"missing: {_label(key)}" for key in celerys.keys() - ours.keys()),
        *(f"added: {_label(key)}" for key in ours.keys() - celerys.keys()),
        *_reversed_pairs(shared, list(ours)),
        *_other_threads(shared, celerys, ours),
        *(
            f"no context: {_label(key)}"
            for key in shared
            if celerys[key]["has_context"] and not ours[key]["has_context"]
        ),
        *(
            f"no attribute: {name}"
            for key in shared
            for name in celerys[key]["attributes"]
            if name not in ours[key]["attributes"]
        ),
    }


def _first_calls(calls):
    first = {}
    for call in calls:
        # The end of the last task has a place in the shutdown, whichever process runs it.
        first.setdefault((call["name"], call["in_worker"] or call["name"] == "last task"), call)
    return first


def _label(key):
    name, in_worker = key
    return name if in_worker else f"{name} in a child"


def _reversed_pairs(shared, ours):
    ordered = [key for key in shared if key[1] and key[0] not in UNORDERED]
    for early, late in combinations(ordered, 2):
        if ours.index(early) > ours.index(late):
            yield f"order: {late[0]} before {early[0]}"


def _other_threads(shared, celerys, ours):
    """What Celery calls in its main thread belongs in ours, or in the thread of the timer."""
    hub = ours["timer", True]["thread"]
    for key in shared:
        if key[1] and celerys[key]["thread"] == "MainThread" and key[0] != "last task":
            is_callback = key[0] in CALLBACKS and celerys["timer", True]["thread"] == "MainThread"
            if ours[key]["thread"] != (hub if is_callback else "MainThread"):
                yield f"thread: {key[0]}"
