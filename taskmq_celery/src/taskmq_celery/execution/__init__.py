"""Run a job as a Celery task, and report how it ended."""
