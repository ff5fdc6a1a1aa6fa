"""Run a job as a Celery task, and record its outcome."""
