"""Wait on Celery's lists, take their messages, and restore jobs that Redis has lost."""
