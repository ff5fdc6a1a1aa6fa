"""Celery's events and remote control, as the dashboard's event source."""
