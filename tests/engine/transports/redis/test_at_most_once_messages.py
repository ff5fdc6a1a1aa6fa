"""A message of an at-most-once task leaves its list only for a free slot."""

import json
from contextlib import closing

import pytest

from .redis_tools import job
from .test_single_message_path import Side

ONCE = frozenset({"once"})


@pytest.fixture
def side(redis_url):
    with closing(Side(redis_url)) as made:
        yield made


def push(side, *ids, key="q"):
    for job_id in ids:
        headers = {"lang": "py", "task": "once" if job_id.isupper() else "t", "id": job_id}
        side.redis.lpush(key, json.dumps({"body": "", "headers": headers}))


def take(side, free_slots):
    answer = side.exchange(limit=9, free_slots=free_slots, at_most_once=ONCE)
    return "".join(each.job_id[0] for each in answer.deliveries), answer.waiting_priority


def test_other_messages_are_prefetched_up_to_it(side):
    push(side, *"abcDefGh")
    assert take(side, 1) == ("abc", 0)
    assert take(side, 0) == ("", 0)
    assert take(side, 2) == ("De", 0)
    assert take(side, 3) == ("fGh", 0)
    push(side, *"ijk")
    assert take(side, 0) == ("ijk", None)


def test_messages_of_a_lower_priority_do_not_overtake_it(side):
    push(side, "a", "B")
    push(side, "c", key="q:3")
    assert take(side, 1) == ("a", 0)


def test_a_message_that_hides_its_task_counts_as_one(side):
    push(side, "a")
    side.redis.lpush("q", json.dumps({"body": "protocol 1", "headers": {}}))
    assert take(side, 1) == ("a", 0)


def test_a_stored_job_of_that_task_leaves_the_slots_to_the_messages(side):
    side.store.enqueue([job(id="Stored", task="once")])
    push(side, "a", "b")
    assert take(side, 1)[0] == "ab"
    assert take(side, 1)[0] == "S"
