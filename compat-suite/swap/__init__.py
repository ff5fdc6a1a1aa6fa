"""Rehearse replacing Celery with taskmq in a running deployment, and rolling back."""
