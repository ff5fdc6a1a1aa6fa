"""The names of the internal tasks."""

from taskmq.frontend.tasks import BUILTIN_TASKS
from taskmq_celery.message import AWAIT_RESULT_TASK, ERRBACKS_TASK, MEMBER_TASK

__all__ = ["OWN_TASKS"]

OWN_TASKS = BUILTIN_TASKS | {AWAIT_RESULT_TASK, ERRBACKS_TASK, MEMBER_TASK}
"""Internal tasks that hold canvases together. They send no signals or events."""
