import os

from celery.schedules import crontab

SECRET_KEY = "not secret"
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["orders", "mail"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
USE_TZ = True
TIME_ZONE = "America/New_York"

CELERY_BROKER_URL = os.environ.get("REDIS_URL", "redis://localhost:6379/0")
CELERY_RESULT_BACKEND = CELERY_BROKER_URL
CELERY_ACCEPT_CONTENT = ["json"]
CELERY_TASK_SERIALIZER = "json"
CELERY_RESULT_SERIALIZER = "json"
CELERY_TASK_TRACK_STARTED = True
CELERY_TASK_TIME_LIMIT = 10 * 60
CELERY_TASK_ROUTES = {"mail.tasks.*": {"queue": "mail"}}
CELERY_BEAT_SCHEDULE = {
    "first monday": {
        "task": "orders.tasks.total",
        "schedule": crontab(minute=0, hour=9, day_of_week="monday", day_of_month="1-7"),
        "args": (["0"],),
    },
    "ping": {"task": "shop.celery.ping", "schedule": 300},
}
