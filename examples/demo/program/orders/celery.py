"""The Celery app. Its broker and result backend come from the environment."""

from celery import Celery

app = Celery("orders", include=["orders.tasks"])
app.conf.update(
    task_acks_late=True,
    result_expires=3600,
    task_routes={"orders.tasks.pack": {"queue": "warehouse"}},
    timezone="Europe/Berlin",
)
