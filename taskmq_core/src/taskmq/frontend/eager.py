"""Run jobs in the caller's process."""

from taskmq.execution.eager import LEASE, WORKER, SkippingClock
from taskmq.execution.outcome_publisher import OutcomePublisher
