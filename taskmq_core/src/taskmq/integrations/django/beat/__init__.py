"""Schedules that are edited in Django's admin, in the tables of django-celery-beat."""
