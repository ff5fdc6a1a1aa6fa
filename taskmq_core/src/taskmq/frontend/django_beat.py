"""django-celery-beat's rows. They need Django."""

from taskmq.integrations.django.schedule_rows import IN_ADMIN, installed_rows
