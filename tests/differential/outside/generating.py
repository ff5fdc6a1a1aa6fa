"""Random deployments, as JSON values.

A program has a ``shape`` and ``steps``. Each step is a task of its own, named ``p3.a``: ``does`` is
its behaviour, ``task`` holds the options of ``@app.task`` and ``call`` those of ``apply_async``.
`project` turns the values that start with ``$`` into objects.
"""

import random

from .cipher import NAME as CIPHER

COUNTDOWN = 0.1
"""The longest delay of any task, in seconds."""
SHAPES = {"task": "a", "chain": "abc", "group": "ab", "chord": "abc", "fan": "abcd"}
"""The steps of each shape. A fan is ``a | group(b, c) | d``."""
SERIALIZERS = ["json", "pickle", CIPHER]

SETTINGS = {
    "task_compression": ["gzip", "bzip2"],
    "result_extended": [True],
    "task_track_started": [True],
    "task_acks_late": [True],
    "task_default_priority": [5],
    "task_inherit_parent_priority": [True],
    "task_default_delivery_mode": ["transient"],
    "task_store_errors_even_if_ignored": [True],
    "task_time_limit": [600],
    "result_expires": [3600, None],
    "timezone": ["Asia/Tokyo"],
    "task_send_sent_event": [True],
}
TASK_OPTIONS = {
    "ignore_result": [True, False],
    "store_errors_even_if_ignored": [True],
    "track_started": [True],
    "acks_late": [True, False],
    "acks_on_failure_or_timeout": [True],
    "reject_on_worker_lost": [True],
    "serializer": SERIALIZERS,
    "compression": ["gzip"],
    "queue": ["other"],
    "priority": [0, 4],
    "delivery_mode": [1],
    "rate_limit": ["1000/s"],
    "time_limit": [500],
    "soft_time_limit": [400.5],
    "expires": [3000],
    "max_retries": [0, None],
    "default_retry_delay": [1],
    "trail": [False],
    "send_events": [False],
    "typing": [False],
    "throws": ["$errors"],
    "autoretry_for": ["$errors"],
    "resultrepr_maxsize": [8],
}
CALL_OPTIONS = {
    "task_id": ["$id"],
    "countdown": [COUNTDOWN, 0, -5, None],
    "eta": ["$past", "$past_naive", "$past_text"],
    "expires": [3000, 3000.5, "$future", "$future_text", None],
    "queue": ["other", "$queue", None],
    "$exchange": [True],
    "$args_as_list": [True],
    "priority": [0, 3, 9, 200, None],
    "serializer": SERIALIZERS,
    "compression": ["gzip", "bzip2", None],
    "headers": [{"tenant": "x"}, {"count": 3, "nested": {"list": [1, None]}}, {}, None],
    "shadow": ["alias"],
    "ignore_result": [True, False],
    "time_limit": [500, 500.5, None],
    "soft_time_limit": [400, 900],
    "argsrepr": ["(shown)"],
    "kwargsrepr": ["{shown}"],
    "retry": [True, False],
    "retry_policy": [{"max_retries": 1}],
    "delivery_mode": [1, 2],
    "add_to_parent": [False],
    "root_id": ["given-root"],
    "parent_id": ["given-parent"],
    "retries": [1],
    "reply_to": ["given-reply"],
    "route_name": ["any.b"],
    "timeout": [30],
    "confirm_timeout": [30],
    "app_id": ["shop"],
    "unknown_option": ["kept"],
    "$stamp": [{"batch": "s1"}],
}
SINGLE_CALL_OPTIONS = {
    "producer": ["$producer"],
    "connection": ["$connection"],
    "group_id": ["given-group"],
    "group_index": [2],
    "expires": [-60],
}
"""For single tasks: these cannot be serialized, or would replace a canvas's own values."""
BEHAVIOURS = ["fail", "retry", "retry_changed", "spawn", "spawn_chain", "replace", "progress"]
SINGLE_BEHAVIOURS = [*BEHAVIOURS, "ignore", "reject"]


PLAIN = {"settings": {}, "caller": "tasks", "queues": None, "routes": None, "signals": "worker"}
"""A deployment in which ordinary canvases on Redis are native workflows."""


def deployments(seed, programs, batch):
    """Deployments with ``programs`` programs in all, and up to ``batch`` in each."""
    for start in range(0, programs, batch):
        chance = random.Random(f"{seed}/{start}")
        yield deployment(chance, range(start, min(start + batch, programs)))


def deployment(chance, numbers):
    serializer = chance.choice(["json", "json", "json", "pickle", CIPHER, CIPHER])
    settings = _some(chance, SETTINGS, chance.choice([0, 1, 2, 4]))
    if serializer != "json":
        settings |= {"task_serializer": serializer, "result_serializer": serializer}
    return {
        "settings": settings,
        "pool": chance.choice(["prefork", "prefork", "threads", "solo"]),
        "caller": chance.choice(["tasks", "tasks", "names"]),
        "queues": chance.choice([None, None, None, "direct", "direct", "topic"]),
        "routes": chance.choice([None, "everywhere", "worker"]),
        "signals": chance.choice([None, "worker", "worker", "publish"]),
        "events": chance.random() < 0.8,
        "programs": [_program(chance, f"p{number}") for number in numbers],
    }


def _program(chance, name):
    shape = chance.choice(["task", "task", "task", "chain", "chain", "group", "chord", "fan"])
    steps = {step: {"does": "return", "task": {}, "call": {}} for step in SHAPES[shape]}
    is_single = shape == "task"
    for _ in range(chance.choice([0, 1, 1, 2, 3])):
        chance.choice([*steps.values()])["call"] |= _some(chance, CALL_OPTIONS, 1)
    for _ in range(chance.choice([0, 0, 1, 2])):
        chance.choice([*steps.values()])["task"] |= _some(chance, TASK_OPTIONS, 1)
    if is_single and chance.random() < 0.2:
        steps["a"]["call"] |= _some(chance, SINGLE_CALL_OPTIONS, 1)
    if chance.random() < 0.5:
        does = chance.choice(SINGLE_BEHAVIOURS if is_single else BEHAVIOURS)
        chance.choice([*steps.values()])["does"] = does
    for link in ("link", "link_error"):
        if chance.random() < 0.2:
            chance.choice([*steps.values()])[link] = True
    program = {"name": name, "shape": shape, "steps": steps}
    if not is_single and chance.random() < 0.2:
        shared = ("queue", "priority", "serializer", "compression", "headers", "expires", "task_id")
        program["call"] = _some(chance, {option: CALL_OPTIONS[option] for option in shared}, 1)
    return program


def _some(chance, table, count):
    return {name: chance.choice(table[name]) for name in chance.sample(sorted(table), count)}
