"""A Django project on SQLite, set up as in Celery's guide. This is also its settings module."""

import os

import common
import django
from django.core.management import call_command

from celery import Celery

SECRET_KEY = "for tests"  # noqa: S105
ALLOWED_HOSTS = ["testserver"]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "OPTIONS": {"timeout": 60}}
}
ROOT_URLCONF = os.environ["PROGRAM"]
CELERY_BROKER_URL = common.URLS["broker"]
CELERY_RESULT_BACKEND = common.URLS["backend"]


def celery_app(**settings):
    globals().update(settings)
    os.environ["DJANGO_SETTINGS_MODULE"] = __name__
    app = Celery("site")
    app.config_from_object("django.conf:settings", namespace="CELERY")
    app.autodiscover_tasks()
    return app


def set_up():
    django.setup()
    call_command("migrate", verbosity=0)
