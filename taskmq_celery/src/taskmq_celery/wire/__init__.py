"""Celery's messages in Celery's queues, as a transport of the engine."""
