"""Code that needs both Celery's objects and the engine. Nothing here is public.

Wire formats, broker drivers and the graph compiler need no Celery class: see `taskmq_celery`.
"""
