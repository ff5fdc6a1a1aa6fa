"""The correlation id that each task inherits from the request, and whether it has a parent."""

import common
import django_project
import scenario
import web_request
from django_guid import get_guid
from django_guid.integrations import CeleryIntegration
from django_guid.integrations.celery.context import celery_parent

app = django_project.celery_app(
    INSTALLED_APPS=["django_guid"],
    MIDDLEWARE=["django_guid.middleware.guid_middleware"],
    DJANGO_GUID={"INTEGRATIONS": [CeleryIntegration(log_parent=True)]},
)
scenario.define_tasks(
    app, lambda task: common.note(task.name, get_guid(), bool(celery_parent.get()))
)
urlpatterns = web_request.urlpatterns


def main():
    django_project.set_up()
    seen = scenario.run(app, send=web_request.sender({"Correlation-ID": "a" * 32}))
    return {**seen, "ids": common.notes()}
