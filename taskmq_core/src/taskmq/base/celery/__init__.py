"""Rules of Celery that the ``celery`` package and `taskmq.compat` both follow."""
