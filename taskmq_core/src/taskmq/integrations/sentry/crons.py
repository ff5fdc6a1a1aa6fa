"""Check-ins of scheduled jobs with Sentry's cron monitors."""

from __future__ import annotations

import re
import uuid
from typing import TYPE_CHECKING

from sentry_sdk.crons import MonitorStatus, capture_checkin

from taskmq.schedule.rules import Cron, Every, Rule
from taskmq.scheduler.template import SCHEDULE
from taskmq.states import JobState
from taskmq.tasks.context import TaskContext

from .options import active_integration

if TYPE_CHECKING:
    from sentry_sdk.types import MonitorConfig

__all__ = ["check_in"]

STATUSES = {
    JobState.RUNNING: MonitorStatus.IN_PROGRESS,
    JobState.SUCCEEDED: MonitorStatus.OK,
    JobState.WAITING: MonitorStatus.OK,  # it has replaced itself with a workflow
    JobState.FAILED: MonitorStatus.ERROR,
    JobState.RETRYING: MonitorStatus.ERROR,
    JobState.REVOKED: MonitorStatus.ERROR,
}


def check_in(job: TaskContext, state: JobState) -> None:
    """Report a job's state, if its schedule is monitored."""
    name = job.headers.get(SCHEDULE)
    integration = active_integration() if name and state in STATUSES else None
    if integration is None or not integration.monitor_beat_tasks:
        return
    if any(re.search(f"{each}$", str(name)) for each in integration.exclude_beat_tasks):
        return
    # The monitor of a schedule that is not defined in code keeps the configuration that it has.
    rule = next((each.rule for each in job.app.schedules if each.name == name), None)
    config = None if rule is None else _config_of(rule)
    if rule is None or config is not None:
        capture_checkin(
            monitor_slug=name,
            check_in_id=uuid.uuid5(uuid.NAMESPACE_OID, f"{job.id} {job.attempt}").hex,
            status=STATUSES[state],
            duration=None if state is JobState.RUNNING else job.clock.now() - job.started_at,
            monitor_config=config,
        )


def _config_of(rule: Rule) -> MonitorConfig | None:
    """``None`` if Sentry cannot monitor the rule."""
    if isinstance(rule, Cron):
        expression = rule.expression.replace("+", "")
        return {"schedule": {"type": "crontab", "value": expression}, "timezone": rule.tz or "UTC"}
    if isinstance(rule, Every) and rule.seconds % 60 == 0:
        return {
            "schedule": {"type": "interval", "value": int(rule.seconds // 60), "unit": "minute"}
        }
    return None
