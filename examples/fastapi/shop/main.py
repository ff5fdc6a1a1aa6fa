"""Each request is one transaction. If it is rolled back, so are its jobs and signals."""

from typing import Annotated

from fastapi import Body, FastAPI, Request
from fastapi.responses import JSONResponse
from sqlalchemy.exc import NoResultFound

from taskmq.integrations.fastapi import setup_taskmq

from .database import Session, lifespan
from .jobs import queue
from .mailings import send_mailing
from .models import Mailing, Order, Parcel, Product, Recipient
from .orders import fulfil

Number = Annotated[int, Body(embed=True)]

api = FastAPI(lifespan=lifespan)
setup_taskmq(api, queue)


@api.exception_handler(NoResultFound)
async def not_found(request: Request, error: NoResultFound) -> JSONResponse:
    return JSONResponse({"detail": "Not Found"}, status_code=404)


@api.post("/products")
async def create_product(cents: Number, stock: Number, session: Session) -> dict[str, int]:
    product = Product(cents=cents, stock=stock)
    session.add(product)
    await session.flush()
    return {"id": product.id}


@api.post("/orders")
async def place_order(product: Number, quantity: Number, session: Session) -> dict[str, int]:
    price = (await session.get_one(Product, product)).cents
    order = Order(product_id=product, quantity=quantity, cents=quantity * price)
    session.add(order)
    await session.flush()
    order.job_id = (await fulfil.call(order.id).asubmit(connection=session)).id
    return {"id": order.id}


@api.get("/orders/{order_id}")
async def show_order(order_id: int, session: Session) -> dict[str, str]:
    order = await session.get_one(Order, order_id)
    return {"status": order.status, "job": order.job_id}


@api.post("/orders/{order_id}/parcel")
async def pack_order(order_id: int, grams: Number, session: Session) -> dict[str, int]:
    order = await session.get_one(Order, order_id)
    parcel = Parcel(order_id=order_id, grams=grams)
    session.add(parcel)
    await session.flush()
    await queue.result(order.job_id).asignal("packed", parcel.id, connection=session)
    return {"id": parcel.id}


@api.post("/mailings")
async def start_mailing(
    text: Annotated[str, Body()], emails: Annotated[list[str], Body()], session: Session
) -> dict[str, int]:
    mailing = Mailing(text=text)
    session.add(mailing)
    await session.flush()
    session.add_all(Recipient(mailing_id=mailing.id, email=each) for each in emails)
    await send_mailing.call(mailing.id).asubmit(connection=session)
    return {"id": mailing.id}
