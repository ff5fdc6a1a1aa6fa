"""Parts of the `Celery` class: its configuration, connections and task declarations."""
