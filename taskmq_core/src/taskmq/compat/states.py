"""Celery's state names, and the job states that they stand for."""

from __future__ import annotations

from taskmq.states import JobState

PENDING, RECEIVED, STARTED, RETRY, REJECTED = "PENDING", "RECEIVED", "STARTED", "RETRY", "REJECTED"
SUCCESS, FAILURE, REVOKED = "SUCCESS", "FAILURE", "REVOKED"

NAMES = {
    JobState.RETRYING: RETRY,
    JobState.SUCCEEDED: SUCCESS,
    JobState.FAILED: FAILURE,
    JobState.SKIPPED: FAILURE,
    JobState.EXPIRED: REVOKED,
    JobState.REVOKED: REVOKED,
}

PROPAGATE_STATES = frozenset((FAILURE, REVOKED))
EXCEPTION_STATES = PROPAGATE_STATES | {RETRY}
READY_STATES = PROPAGATE_STATES | {SUCCESS}
UNREADY_STATES = frozenset((PENDING, RECEIVED, REJECTED, RETRY, STARTED))
ALL_STATES = READY_STATES | (UNREADY_STATES - {REJECTED})
NO_STATE = "None"
"""Stored for ``update_state`` without a state, which Celery reads back as ``None``."""
