"""Celery tasks and calls on an event loop. Import these modules lazily: they load asyncio."""
