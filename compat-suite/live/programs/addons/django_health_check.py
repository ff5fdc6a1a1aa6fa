"""The health endpoint before a worker starts, while it is busy and after it has stopped."""

import datetime

import common
import django_project
import scenario
from django.test import Client
from django.urls import path
from health_check.views import HealthCheckView

app = django_project.celery_app(INSTALLED_APPS=["health_check"])
scenario.define_tasks(app)
PING = ("health_check.contrib.celery.Ping", {"app": app, "timeout": datetime.timedelta(seconds=1)})
urlpatterns = [path("health", HealthCheckView.as_view(checks=[PING]))]


def health():
    response = Client().get("/health?format=json")
    return [response.status_code, list(response.json().values())]


def healthy():
    """A busy machine can make a reply miss the check's timeout."""
    return common.until(lambda: (now := health())[0] == 200 and now)


def unhealthy():
    return common.until(lambda: "Timed out" not in str(now := health()) and now)


def main():
    django_project.set_up()
    return {"before": unhealthy(), **scenario.run(app, while_busy=healthy), "after": unhealthy()}
