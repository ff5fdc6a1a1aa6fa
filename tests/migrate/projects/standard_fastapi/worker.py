import os

from celery import Celery
from celery.schedules import crontab

celery = Celery(__name__, include=["reports"])
celery.conf.broker_url = os.environ.get("CELERY_BROKER_URL", "redis://localhost:6379")
celery.conf.result_backend = os.environ.get("CELERY_RESULT_BACKEND", "redis://localhost:6379")
celery.conf.timezone = "Asia/Tokyo"
celery.conf.beat_schedule = {
    "nightly": {"task": "reports.count", "schedule": crontab(minute=0, hour=3), "args": ([],)},
}


@celery.task(name="square")
def square(number):
    return number * number
