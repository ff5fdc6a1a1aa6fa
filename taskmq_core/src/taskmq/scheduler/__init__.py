"""Enqueue scheduled jobs when they are due. One scheduler per store is the leader."""

from .manage import ScheduleInfo, Schedules
from .runner import Scheduler
from .storage import Entry, Journal, Run
from .template import DUE_AT, SCHEDULE

__all__ = [
    "DUE_AT",
    "SCHEDULE",
    "Entry",
    "Journal",
    "Run",
    "ScheduleInfo",
    "Scheduler",
    "Schedules",
]
