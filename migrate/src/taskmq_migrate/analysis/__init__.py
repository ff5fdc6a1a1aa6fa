"""Recognize Celery's settings, names and task decorators in Python code."""
