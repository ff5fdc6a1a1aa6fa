"""Turn Celery's settings into the engine's configuration, and check them."""
