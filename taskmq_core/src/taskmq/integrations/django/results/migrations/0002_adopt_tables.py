"""Take over the tables that django-celery-results created."""

from django.db import migrations

from taskmq.integrations.django.adopt_tables import adopt_tables

REQUIRED = """
0002_add_task_name_args_kwargs
0003_auto_20181106_1101
0004_auto_20190516_0412
0005_taskresult_worker
0006_taskresult_date_created
0007_remove_taskresult_hidden
0008_chordcounter
0009_groupresult
0010_remove_duplicate_indices
"""
OPTIONAL = """
0011_taskresult_periodic_task_name
0012_taskresult_date_started
0013_taskresult_django_cele_periodi_1993cf_idx
0014_alter_taskresult_status
"""


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no type annotations
    atomic = False
    dependencies = (("django_celery_results", "0001_initial"),)
    operations = (adopt_tables("django_celery_results", REQUIRED.split(), OPTIONAL.split()),)
