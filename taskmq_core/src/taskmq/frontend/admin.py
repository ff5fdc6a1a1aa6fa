"""Read and change stored jobs, and find out whether their workers are alive."""

from taskmq.admin.dead_letters import bury_with_logs
from taskmq.admin.diagnosis import is_indefinite
from taskmq.admin.process_liveness import has_ended, is_local, mark_of_this_process
from taskmq.admin.revoked_jobs import release_revoked
from taskmq.admin.steps import was_run_now
