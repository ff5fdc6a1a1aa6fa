"""No option of a native task is dropped when the task runs in a Celery app."""

import dataclasses

import pytest

from celery import Celery
from celery._bridge.native.options import policy_needs_store, task_options
from taskmq.jobs.policy import TaskPolicy

pytestmark = pytest.mark.unit

NEED_A_KEY = {"dedup_ttl"}
"""These apply only together with a key, which makes the job a native one."""
APPLIED_BY_THE_TASK = {"convert", "router"}


def test_each_option_is_translated_or_makes_a_native_job():
    read, policy = set(), TaskPolicy()

    class Recorder:
        def __getattr__(self, name):
            read.add(name)
            return getattr(policy, name)

    with Celery(broker="memory://", set_as_current=False) as app:
        task_options(app, Recorder())
    policy_needs_store(Recorder())
    options = {field.name for field in dataclasses.fields(TaskPolicy)}
    assert options - read == NEED_A_KEY | APPLIED_BY_THE_TASK
