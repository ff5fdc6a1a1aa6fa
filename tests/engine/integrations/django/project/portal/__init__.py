"""A project with the admin site, a Celery app in the usual place, and the dashboard."""
