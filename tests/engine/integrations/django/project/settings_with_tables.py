"""The settings, with the admin and the apps for periodic tasks and results."""

import json
from pathlib import Path

from settings import *  # noqa: F403

INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")),
    *(f"django.contrib.{name}" for name in ("messages", "sessions")),
    "taskmq.integrations.django",
    "taskmq.integrations.django.beat",
    "taskmq.integrations.django.results",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
PROCESSORS = [
    "django.template.context_processors.request",
    "django.contrib.auth.context_processors.auth",
    "django.contrib.messages.context_processors.messages",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {"context_processors": PROCESSORS},
    }
]
ROOT_URLCONF = "reports"
STATIC_URL = "/static/"
CELERY_RESULT_EXTENDED = CELERY_TASK_TRACK_STARTED = True
globals().update(json.loads(Path("overrides.json").read_text()))
