"""Read all that a flow has left behind, without the ids that differ between runs."""

import json

from tests.examples.running_shop import EMAILS, GRAMS, PRICE, QUANTITY, STOCK

TOTAL = PRICE * QUANTITY
SHIPPED = {
    "status": "shipped",
    "reservations": [QUANTITY],
    "charges": [TOTAL],
    "invoices": [(TOTAL, "has its charge")],
    "labels": [f"Order N, {GRAMS} g"],
    "shipments": [f"Order N, {GRAMS} g"],
}
SOLD_OUT = {name: [] for name in SHIPPED} | {"status": "sold out"}
PRODUCT_AFTER_ONE_ORDER = {"stock": STOCK - QUANTITY, "revenue": TOTAL}
SENT = [(email, True, "Sale") for email in EMAILS]


def orders(shop):
    """The rows of each order, and the provider's charges for it, by the order's id."""
    found = {
        order: {name: [] for name in SHIPPED} | {"status": status}
        for order, status in shop.query("SELECT id, status FROM shop_order")
    }
    charged_orders = {}
    for path in (shop.folder / "charges").glob("*"):
        charge = json.loads(path.read_text())
        charged_orders[path.name] = charge["order"]
        found[charge["order"]]["charges"].append(charge["cents"])
    for order, quantity in shop.query("SELECT order_id, quantity FROM shop_reservation"):
        found[order]["reservations"].append(quantity)
    for order, cents, charge in shop.query("SELECT order_id, cents, charge_id FROM shop_invoice"):
        link = "has its charge" if charged_orders.get(charge) == order else "has a wrong charge"
        found[order]["invoices"].append((cents, link))
    for name, tables in [
        ("labels", "shop_parcel JOIN shop_label ON parcel_id = shop_parcel.id"),
        ("shipments", "shop_shipment JOIN shop_label ON label_id = shop_label.id"),
    ]:
        for order, text in shop.query(f"SELECT order_id, text FROM {tables}"):  # noqa: S608
            found[order][name].append(text.replace(f"Order {order},", "Order N,"))
    return found


def product(shop, product_id):
    ((stock, revenue),) = shop.query(
        "SELECT stock, revenue FROM shop_product WHERE id = %s", product_id
    )
    return {"stock": stock, "revenue": revenue}


def mailing(shop, mailing_id):
    """One entry for each message, and one for each recipient without a message."""
    return shop.query(
        "SELECT email, is_sent, text FROM shop_recipient"
        " LEFT JOIN shop_message ON recipient_id = shop_recipient.id"
        " WHERE mailing_id = %s ORDER BY email",
        mailing_id,
    )
