"""The settings of examples/django, with short retention, and optionally with the jobs in Redis."""

import os
from unittest import mock

from mysite.settings import *  # noqa: F403  # as Django's settings modules are extended
from mysite.settings import DATABASE_URL, USE_CELERY

RETENTION, OUTBOX_KEY_TTL = 20, 60.0
STORE_URL = os.environ["STORE_URL"]

if STORE_URL != DATABASE_URL:
    os.environ["TASKMQ_OUTBOX"] = DATABASE_URL
    # The keys of relayed jobs are kept for an hour, and no setting changes that. A run of an hour
    # would end before the first of them is deleted.
    mock.patch("taskmq.client.outbox.outbox.REPEAT_WINDOW", OUTBOX_KEY_TTL).start()

if USE_CELERY:
    CELERY_BROKER_URL = STORE_URL
    CELERY_RESULT_EXPIRES = RETENTION
    CELERY_TASKMQ_DEAD_LETTER_EXPIRES = 0  # The audit has to find every failed job.
    # A task is sent after the commit, and has no spool. So the request waits for the broker.
    CELERY_TASK_PUBLISH_RETRY_POLICY = {"max_retries": 25, "interval_step": 0.5, "interval_max": 1}
else:
    TASKMQ = {"TRANSPORT": STORE_URL, "RESULT_TTL": RETENTION}

# Without DEBUG, Django does not print why a request failed.
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "formatters": {"timed": {"format": "%(asctime)s %(message)s"}},
    "handlers": {"stderr": {"class": "logging.StreamHandler", "formatter": "timed"}},
    "loggers": {"django.request": {"handlers": ["stderr"]}},
}
