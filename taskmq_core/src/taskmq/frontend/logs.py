"""The log file of a worker or a scheduler."""

from taskmq.logs import LogFile
