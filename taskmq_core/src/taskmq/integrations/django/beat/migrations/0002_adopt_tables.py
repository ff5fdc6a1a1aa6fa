"""Take over the tables that django-celery-beat created."""

from django.db import migrations

from taskmq.integrations.django.adopt_tables import adopt_tables

REQUIRED = """
0002_auto_20161118_0346
0003_auto_20161209_0049
0004_auto_20170221_0000
0005_add_solarschedule_events_choices
0006_auto_20180210_1226
0006_auto_20180322_0932
0006_periodictask_priority
0007_auto_20180521_0826
0008_auto_20180914_1922
0009_periodictask_headers
0010_auto_20190429_0326
0011_auto_20190508_0153
0012_periodictask_expire_seconds
0013_auto_20200609_0727
0014_remove_clockedschedule_enabled
"""
OPTIONAL = """
0015_edit_solarschedule_events_choices
0016_alter_crontabschedule_timezone
0017_alter_crontabschedule_month_of_year
0018_improve_crontab_helptext
0019_alter_periodictasks_options
"""


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no type annotations
    atomic = False
    dependencies = (("django_celery_beat", "0001_initial"),)
    operations = (adopt_tables("django_celery_beat", REQUIRED.split(), OPTIONAL.split()),)
