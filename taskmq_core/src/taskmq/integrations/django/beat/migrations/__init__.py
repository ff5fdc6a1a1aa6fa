"""Migrations for the tables of django-celery-beat."""
