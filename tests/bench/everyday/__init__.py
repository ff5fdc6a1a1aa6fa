"""A Celery program as it is usually configured, on real Celery and on taskmq."""
