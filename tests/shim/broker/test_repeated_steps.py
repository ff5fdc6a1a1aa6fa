"""A message that is delivered twice starts the same chords both times."""

import json
from collections import defaultdict

import pytest

from celery import chord, group, signals

TASKS = """
import json

@app.task(name="member", bind=True)
def member(self, *_):
    note(json.dumps([self.request.id, self.request.group]))

@app.task(name="other")
def other(*_):
    pass
"""


def inner(app):
    return chord([app.signature("member"), app.signature("member")], app.signature("other"))


SHAPES = {
    "chord": (inner, 2),
    "group of chords": (lambda app: group(inner(app), inner(app)), 4),
    "group of chains": (lambda app: group([inner(app) | app.signature("other") for _ in "12"]), 4),
    "chord of chords": (lambda app: chord([inner(app), inner(app)], app.signature("other")), 4),
}


@pytest.mark.parametrize(("build", "members"), SHAPES.values(), ids=SHAPES)
def test_a_chords_header_has_one_id(rabbit, redis_url, request, build, members):
    """The backend counts a chord's parts under that id."""
    rabbit.configure(f"result_backend={redis_url!r}", TASKS)
    app = rabbit.app

    def duplicate(body, exchange, routing_key, headers, **_):
        with app.producer_or_acquire() as producer:
            producer.publish(body, routing_key, exchange=exchange, headers=headers)

    rabbit.worker()
    signals.before_task_publish.connect(duplicate)
    request.addfinalizer(lambda: signals.before_task_publish.disconnect(duplicate))
    (app.signature("other") | build(app)).delay()
    groups = defaultdict(set)
    for task_id, group_id in map(json.loads, rabbit.notes(2 * members)):
        groups[task_id].add(group_id)
    assert [len(each) for each in groups.values()] == [1] * members
