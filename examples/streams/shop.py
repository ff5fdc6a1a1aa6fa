"""Bill the orders that another system writes to a Redis stream.

export TASKMQ_TRANSPORT=redis://localhost:6379/0
redis-cli XADD orders '*' id 7 item book
taskmq worker --app shop:app --until-idle
redis-cli XRANGE invoices - +
"""

from dataclasses import dataclass

from taskmq import App, Retry
from taskmq.streams import Streams

app = App()
streams = Streams(app)


@dataclass
class Order:
    id: int
    item: str


@streams.subscribe("orders", group="billing", retry=Retry(max_attempts=5), dedup="order:{order.id}")
def bill(order: Order) -> None:
    """Publish an invoice, and leave the slow part to a task."""
    streams.publish("invoices", {"order": order.id})
    send_receipt.delay(order)


@app.task
def send_receipt(order: Order) -> None:
    """Stands in for sending an email."""
    print(f"receipt for order {order.id}: {order.item}")  # noqa: T201  # the example's output
