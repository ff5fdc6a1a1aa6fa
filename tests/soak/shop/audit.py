"""Read what a run has left, and list what is wrong with it."""

from dataclasses import dataclass

from tests.examples import rows
from tests.soak.growth import FLAT, growth

STEP_ROWS = ("reservations", "invoices", "labels", "shipments")
"""With the store outside the shop's database, these steps run at least once. So do messages."""
LEVELS = ("memory", "connections", "store")


@dataclass
class Outcome:
    orders: dict
    """The rows of each order, as `rows.orders` gives them."""
    sold_out: set
    """The orders for a product without stock."""
    products: dict
    """For each product: the stock that is gone, its reservations, its revenue, its invoices."""
    recipients: dict
    """For each recipient: whether it is marked as sent, and its number of messages."""
    unfinished: int
    failed: int
    samples: list
    allowed_repeats: int

    def repeats(self):
        counts = [len(order[name]) for order in self.orders.values() for name in STEP_ROWS]
        counts += [messages for _, messages in self.recipients.values()]
        return sum(count - 1 for count in counts if count)

    def growth(self, name):
        return growth([sample[name] for sample in self.samples])

    def violations(self):
        if not self.orders or not self.recipients:
            yield "no order or no mailing was committed"
        for order, found in self.orders.items():
            distinct = found | {name: sorted(set(found[name])) for name in STEP_ROWS}
            if distinct != (rows.SOLD_OUT if order in self.sold_out else rows.SHIPPED):
                yield f"order {order} has wrong rows: {found}"
        for product, (gone, reserved, revenue, invoiced) in self.products.items():
            if gone != reserved:
                yield f"product {product} lost {gone} of its stock, but {reserved} are reserved"
            if revenue != invoiced:
                yield f"product {product} has a revenue of {revenue}, but invoices for {invoiced}"
        for recipient, (is_sent, messages) in self.recipients.items():
            if not is_sent or not messages:
                yield f"recipient {recipient} has {messages} messages, and is_sent is {is_sent}"
        if self.repeats() > self.allowed_repeats:
            yield f"{self.repeats()} rows are repeated, but {self.allowed_repeats} are allowed"
        if self.unfinished:
            yield f"{self.unfinished} jobs are stranded"
        if self.failed:
            yield f"{self.failed} jobs failed"
        for name in LEVELS:
            if self.growth(name) > FLAT:
                yield f"{name} did not level off: x{self.growth(name):.2f}"


def read_outcome(shop, stocks, samples, allowed_repeats):
    products = shop.query(
        "SELECT id, stock,"
        " (SELECT coalesce(sum(r.quantity), 0) FROM shop_reservation r"
        "  JOIN shop_order o ON o.id = order_id WHERE product_id = p.id), revenue,"
        " (SELECT coalesce(sum(i.cents), 0) FROM shop_invoice i"
        "  JOIN shop_order o ON o.id = order_id WHERE product_id = p.id)"
        " FROM shop_product p"
    )
    recipients = shop.query(
        "SELECT r.id, is_sent, count(m.id) FROM shop_recipient r"
        " LEFT JOIN shop_message m ON recipient_id = r.id GROUP BY r.id"
    )
    ordered = shop.query("SELECT id, product_id FROM shop_order")
    unfinished, failed = shop.job_counts()
    return Outcome(
        orders=rows.orders(shop),
        sold_out={order for order, product in ordered if not stocks[product]},
        products={key: (stocks[key] - stock, *sums) for key, stock, *sums in products},
        recipients={key: (is_sent, messages) for key, is_sent, messages in recipients},
        unfinished=unfinished,
        failed=failed,
        samples=samples,
        allowed_repeats=allowed_repeats,
    )
