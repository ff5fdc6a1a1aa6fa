"""Lead a scheduler, and show another scheduler's entries."""

from taskmq.admin.schedules import ExternalSchedule, ExternalSchedules
from taskmq.scheduler import leader
