"""Django settings. The broker, backend and database come from SHOP_SETTINGS, as JSON."""

import json
import os

INSTALLED_APPS = ["django_celery_results", "shop"]
TIME_ZONE = "UTC"
CELERY_TASK_ROUTES = {
    "shop.tasks.flaky": {"queue": "mail"},
    "shop.tasks.total": {"queue": "reports"},
}
CELERY_BEAT_SCHEDULE = {"tick": {"task": "shop.tasks.tick", "schedule": 2.0}}

globals().update(json.loads(os.environ["SHOP_SETTINGS"]))
