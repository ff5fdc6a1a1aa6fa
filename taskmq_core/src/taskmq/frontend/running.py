"""Call a task's hooks, and turn its ending into an outcome."""

from taskmq.execution.changed_arguments import changed_envelope
from taskmq.execution.endings import resolve_ending, signal_in
from taskmq.execution.outcomes import NULL, Killed
from taskmq.execution.stored_expiry import with_stored_expiry
from taskmq.execution.task_hooks import call_handling, call_hook, call_in_thread
