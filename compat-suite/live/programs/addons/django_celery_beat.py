"""One-off entries that are added to Django's database while beat runs."""

import django_project
import periodic
from django.apps import apps
from django.utils import timezone

app = django_project.celery_app(INSTALLED_APPS=["django_celery_beat"])
periodic.define_tasks(app)
urlpatterns = []


def main():
    django_project.set_up()
    entries = apps.get_model("django_celery_beat.PeriodicTask").objects
    schedules = apps.get_model("django_celery_beat.ClockedSchedule").objects

    def add_entry(name):
        now = schedules.create(clocked_time=timezone.now())
        entries.create(name=name, task=name, args="[1]", clocked=now, one_off=True)

    seen = periodic.run(app, "django_celery_beat.schedulers:DatabaseScheduler", add_entry)
    return {**seen, "entries": sorted(entries.values_list("name", flat=True))}
