"""The order flow. Native tasks and Celery tasks both call these functions."""

from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db import transaction
from django.db.models import F, Sum

from taskmq import current_task

from . import payment_provider
from .models import Invoice, Label, Order, Parcel, Product, Reservation, Shipment


def fulfil(
    order_id: int, *, submit_revenue: Callable[[int], object], label_call: Callable[[int, int], Any]
) -> None:
    """After each wait, retry or crash this starts again, and skips the finished steps."""
    ctx = current_task()
    order = Order.objects.get(pk=order_id)
    if not ctx.step("reserve", reserve_stock, order):
        return
    charge_id = ctx.step("charge", charge, order)
    with transaction.atomic():  # the same as decorating the step's function
        ctx.step("invoice", create_invoice, order, charge_id)
    ctx.step("revenue", submit_revenue, order.product_id)
    ctx.sleep("delay", settings.PACKING_DELAY)
    parcel_id = ctx.wait_for("packed", type=int)
    label_id = ctx.run("label", label_call(order_id, parcel_id))
    ctx.step("ship", ship, order, label_id)


def print_label(order_id: int, parcel_id: int) -> int:
    return current_task().step("print", create_label, order_id, parcel_id)


def update_revenue(product_id: int) -> None:
    """This needs no step, because a second run writes the same value."""
    invoices = Invoice.objects.filter(order__product_id=product_id)
    revenue = invoices.aggregate(total=Sum("cents", default=0))["total"]
    Product.objects.filter(pk=product_id).update(revenue=revenue)


@transaction.atomic
def reserve_stock(order: Order) -> bool:
    available = Product.objects.filter(pk=order.product_id, stock__gte=order.quantity)
    if not available.update(stock=F("stock") - order.quantity):
        set_status(order, "sold out")
        return False
    Reservation.objects.create(order=order, quantity=order.quantity)
    return True


def charge(order: Order) -> str:
    """The provider is outside the transaction, so this step may repeat. Its key stays the same."""
    return payment_provider.charge(order.pk, order.cents, idempotency_key=current_task().step_key)


def create_invoice(order: Order, charge_id: str) -> None:
    Invoice.objects.create(order=order, cents=order.cents, charge_id=charge_id)
    set_status(order, "paid")


@transaction.atomic
def create_label(order_id: int, parcel_id: int) -> int:
    parcel = Parcel.objects.get(pk=parcel_id)
    return Label.objects.create(parcel=parcel, text=f"Order {order_id}, {parcel.grams} g").pk


@transaction.atomic
def ship(order: Order, label_id: int) -> None:
    Shipment.objects.create(order=order, label_id=label_id)
    set_status(order, "shipped")


def set_status(order: Order, status: str) -> None:
    order.status = status
    order.save(update_fields=["status"])
