"""Keep Celery's results, custom states and progress in the engine's store."""
