"""The shop's tasks in the native API."""

import taskmq
from shop import mailings, orders
from taskmq.integrations.django import app

# Enough attempts to outlast a restart of the database.
RETRY = taskmq.Retry(max_attempts=10)


@taskmq.task(retry=RETRY)
def fulfil(order_id: int) -> None:
    orders.fulfil(order_id, submit_revenue=update_revenue.delay, label_call=print_label.call)


@taskmq.task(retry=RETRY, concurrency_limit=10)  # the warehouse has ten printers
def print_label(order_id: int, parcel_id: int) -> int:
    return orders.print_label(order_id, parcel_id)


@taskmq.task(
    retry=RETRY,
    unique="{product_id}",
    debounce=1,
    debounce_max_wait=60,
    concurrency_key="revenue:{product_id}",
)
def update_revenue(product_id: int) -> None:
    orders.update_revenue(product_id)


@taskmq.task(retry=RETRY)
def send_mailing(mailing_id: int) -> None:
    mailings.send(mailing_id)


def submit(task: taskmq.Task[[int], None], row_id: int) -> str:
    """Write a job in the open transaction, and return its id."""
    return task.delay(row_id).id


def signal(job_id: str, name: str, value: object) -> None:
    """Write a signal in the open transaction."""
    app.result(job_id).signal(name, value)
