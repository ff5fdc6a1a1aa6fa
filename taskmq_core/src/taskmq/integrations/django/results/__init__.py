"""A row for each job's outcome, in the tables of django-celery-results."""
