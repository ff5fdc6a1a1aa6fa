"""The shop's tasks in Celery's API."""

from django.db import connection
from mysite.celery import app

from celery import uuid
from celery.contrib.django.task import DjangoTask
from shop import mailings, orders

# Enough attempts to outlast a restart of the database. With jitter, any delay can be zero.
RETRY = {"autoretry_for": (Exception,), "max_retries": 9, "retry_backoff": True}


@app.task(**RETRY)
def fulfil(order_id: int) -> None:
    orders.fulfil(order_id, submit_revenue=update_revenue.delay, label_call=print_label.s)


@app.task(**RETRY, taskmq={"concurrency_limit": 10})  # the warehouse has ten printers
def print_label(order_id: int, parcel_id: int) -> int:
    return orders.print_label(order_id, parcel_id)


@app.task(
    **RETRY,
    taskmq={
        "unique": "{product_id}",
        "debounce": 1,
        "debounce_max_wait": 60,
        "concurrency_key": "revenue:{product_id}",
    },
)
def update_revenue(product_id: int) -> None:
    orders.update_revenue(product_id)


@app.task(**RETRY)
def send_mailing(mailing_id: int) -> None:
    mailings.send(mailing_id)


def submit(task: DjangoTask, row_id: int) -> str:
    """Send a task after the commit, and return its id. A crash in between loses the task."""
    task_id = uuid()
    task.apply_async_on_commit([row_id], task_id=task_id)
    return task_id


def signal(job_id: str, name: str, value: object) -> None:
    """Write a signal in the open transaction."""
    app.AsyncResult(job_id).signal(name, value, connection=connection)
