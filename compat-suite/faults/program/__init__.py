"""The program under test. It uses only Celery's public API."""
