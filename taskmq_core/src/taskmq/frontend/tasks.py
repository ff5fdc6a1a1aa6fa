"""Declare tasks and submit their calls. Importing this loads no more than `App` does."""

from taskmq.client.extension_points import LOAD_HOOKS
from taskmq.client.foreign_jobs import ForeignJobs
from taskmq.client.front_end import AfterCommit, FrontEnd, celery_jobs
from taskmq.client.job_limits import limits_of_call, with_current_limits
from taskmq.client.named_calls import TaskByName
from taskmq.client.results.chain_result import ChainResult
from taskmq.client.results.result_watcher import WaiterThread, timed_out, unreachable
from taskmq.client.runtime import Runtime
from taskmq.execution.builtin_tasks import BUILTIN_TASKS
from taskmq.steps.methods import DELIVER_OUTCOME, STEP_TASKS
from taskmq.tasks.adoption import adopter, check_arguments, find_app, set_adopter, unowned
from taskmq.tasks.batching import batch_policy_of, declared_batch_policy
from taskmq.tasks.binding import bind, is_free_for
from taskmq.tasks.context import active_context
from taskmq.tasks.function_tasks import TaskBase, apply_default_base, is_defined_again, task_of
from taskmq.tasks.spec import HOOKS
from taskmq.tasks.task import POLICY, FunctionTask
