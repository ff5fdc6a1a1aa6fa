"""The Django project of the rehearsal. It uses only Celery's public API."""
