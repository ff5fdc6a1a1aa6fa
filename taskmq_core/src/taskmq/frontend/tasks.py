"""Declare tasks and submit their calls. Importing this loads no more than `App` does."""

from taskmq._extension_points import LOAD_HOOKS
from taskmq.batching import batch_policy_of, declared_batch_policy
from taskmq.client.adoption import adopter, check_arguments, find_app, set_adopter, unowned
from taskmq.client.binding import bind, is_free_for
from taskmq.client.chain_result import ChainResult
from taskmq.client.front_end import AfterCommit, FrontEnd, celery_jobs
from taskmq.client.function_tasks import TaskBase, apply_default_base, is_defined_again, task_of
from taskmq.client.job_limits import limits_of_call, with_current_limits
from taskmq.client.named_calls import NamedTask
from taskmq.client.result_watcher import WaiterThread, timed_out, unreachable
from taskmq.client.runtime import Runtime
from taskmq.context import active_context
from taskmq.execution.builtin_tasks import BUILTIN_TASKS
from taskmq.execution.foreign_jobs import ForeignJobs
from taskmq.steps.methods import DELIVER_OUTCOME, STEP_TASKS
from taskmq.task_spec import HOOKS
from taskmq.tasks import POLICY, FunctionTask

__all__ = [
    "BUILTIN_TASKS",
    "DELIVER_OUTCOME",
    "HOOKS",
    "LOAD_HOOKS",
    "POLICY",
    "STEP_TASKS",
    "AfterCommit",
    "ChainResult",
    "ForeignJobs",
    "FrontEnd",
    "FunctionTask",
    "NamedTask",
    "Runtime",
    "TaskBase",
    "WaiterThread",
    "active_context",
    "adopter",
    "apply_default_base",
    "batch_policy_of",
    "bind",
    "celery_jobs",
    "check_arguments",
    "declared_batch_policy",
    "find_app",
    "is_defined_again",
    "is_free_for",
    "limits_of_call",
    "set_adopter",
    "task_of",
    "timed_out",
    "unowned",
    "unreachable",
    "with_current_limits",
]
