"""The ``taskmq`` command, its health probes and its reloader."""

from taskmq.cli.celery_options import check_scheduler
from taskmq.cli.main import main
from taskmq.cli.probe import serving
from taskmq.cli.reload import is_supervised, own_command, was_restarted
