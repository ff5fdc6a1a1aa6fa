"""tenant-schemas-celery: every step of a canvas uses the schema of the tenant who sent it."""

import os

import common
import django
from django.apps import apps
from django.db import connection
from tenant_schemas_celery.app import CeleryApp

os.environ["DJANGO_SETTINGS_MODULE"] = "django_settings"
app = CeleryApp(**common.URLS)


def note_schema(name):
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_schema()")
        common.note(name, *cursor.fetchone())


run_canvases = common.canvas_runner(app, note_schema)


def main():
    django.setup()
    customer = apps.get_model("customers.Customer")
    with connection.schema_editor() as editor:
        editor.execute("DROP TABLE IF EXISTS customers_customer; CREATE SCHEMA IF NOT EXISTS acme")
        editor.create_model(customer)
    common.start_worker()
    connection.set_tenant(customer.objects.create(schema_name="acme"))
    run_canvases()
    return sorted(map(" in ".join, common.notes()))
