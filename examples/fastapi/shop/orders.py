"""The order flow. A step never commits: the task or the session's dependency does, afterwards."""

from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncSession

from taskmq import INJECTED, current_task

from . import payment_provider
from .database import Session
from .jobs import RETRY, queue
from .models import Invoice, Label, Order, Parcel, Product, Reservation, Shipment
from .settings import PACKING_DELAY


@queue.task(retry=RETRY)
async def fulfil(order_id: int, session: Session = INJECTED) -> None:
    """After each wait, retry or crash this starts again, and skips the finished steps."""
    ctx = current_task()
    order = await session.get_one(Order, order_id)
    if not await ctx.astep("reserve", reserve_stock, session, order):
        return
    await session.commit()  # unlocks the product before the slow call to the provider
    charge_id = await ctx.astep("charge", charge, order)
    await ctx.astep("invoice", create_invoice, session, order, charge_id)
    await ctx.asleep("delay", PACKING_DELAY)  # the dependency commits the invoice
    parcel_id = await ctx.await_for("packed", type=int)
    label_id = await ctx.arun("label", print_label.call(order_id, parcel_id))
    await ctx.astep("ship", ship, session, order, label_id)


@queue.task(retry=RETRY, concurrency_limit=10)  # the warehouse has ten printers
async def print_label(order_id: int, parcel_id: int, session: Session = INJECTED) -> int:
    return await current_task().astep("print", create_label, session, order_id, parcel_id)


@queue.task(
    retry=RETRY,
    unique="{product_id}",
    debounce=1,
    debounce_max_wait=60,
    concurrency_key="revenue:{product_id}",
)
async def update_revenue(product_id: int, session: Session = INJECTED) -> None:
    """This needs no step, because a second run writes the same value."""
    total = select(func.sum(Invoice.cents)).join(Order).where(Order.product_id == product_id)
    product = await session.get_one(Product, product_id)
    product.revenue = await session.scalar(total) or 0


async def reserve_stock(session: AsyncSession, order: Order) -> bool:
    product = await session.get_one(Product, order.product_id, with_for_update=True)
    if product.stock < order.quantity:
        order.status = "sold out"
        return False
    product.stock -= order.quantity
    session.add(Reservation(order_id=order.id, quantity=order.quantity))
    return True


def charge(order: Order) -> str:
    """The provider is outside the transaction, so this step may repeat. Its key stays the same."""
    return payment_provider.charge(order.id, order.cents, idempotency_key=current_task().step_key)


async def create_invoice(session: AsyncSession, order: Order, charge_id: str) -> None:
    session.add(Invoice(order_id=order.id, cents=order.cents, charge_id=charge_id))
    order.status = "paid"
    await update_revenue.call(order.product_id).asubmit(connection=session)


async def create_label(session: AsyncSession, order_id: int, parcel_id: int) -> int:
    parcel = await session.get_one(Parcel, parcel_id)
    label = Label(parcel_id=parcel_id, text=f"Order {order_id}, {parcel.grams} g")
    session.add(label)
    await session.flush()
    return label.id


async def ship(session: AsyncSession, order: Order, label_id: int) -> None:
    session.add(Shipment(order_id=order.id, label_id=label_id))
    order.status = "shipped"
