"""Steps, sleeps, signals and child jobs in Celery tasks. See ``docs/celery/steps.md``."""
