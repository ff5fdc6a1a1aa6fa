"""What programs can import from ``taskmq_celery.engine``. The bridge does not use this module."""

from taskmq_celery.codec import kombu_codecs
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.worker_lost import lost_error
from taskmq_celery.message import ERRBACKS_TASK

from .engine import close_engine, engine_for, purge, register_task, translated
from .engine_app import CeleryEngine
from .execution.jobs import CeleryJob, job_named

__all__ = [
    "ERRBACKS_TASK",
    "OWN_TASKS",
    "CeleryEngine",
    "CeleryJob",
    "close_engine",
    "engine_for",
    "job_named",
    "kombu_codecs",
    "lost_error",
    "purge",
    "register_task",
    "translated",
]
