"""No constraint prevents a second invoice or shipment for an order: the steps do."""

from sqlalchemy import ForeignKey
from sqlalchemy.orm import DeclarativeBase, Mapped, declared_attr, mapped_column


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)

    @declared_attr.directive
    @classmethod
    def __tablename__(cls) -> str:
        return f"shop_{cls.__name__.lower()}"


class Product(Base):
    cents: Mapped[int]
    stock: Mapped[int]
    revenue: Mapped[int] = mapped_column(default=0)


class Order(Base):
    product_id: Mapped[int] = mapped_column(ForeignKey(Product.id), index=True)
    quantity: Mapped[int]
    cents: Mapped[int]
    status: Mapped[str] = mapped_column(default="placed")
    job_id: Mapped[str] = mapped_column(default="")


class Reservation(Base):
    order_id: Mapped[int] = mapped_column(ForeignKey(Order.id))
    quantity: Mapped[int]


class Invoice(Base):
    order_id: Mapped[int] = mapped_column(ForeignKey(Order.id), index=True)
    cents: Mapped[int]
    charge_id: Mapped[str]


class Parcel(Base):
    order_id: Mapped[int] = mapped_column(ForeignKey(Order.id))
    grams: Mapped[int]


class Label(Base):
    parcel_id: Mapped[int] = mapped_column(ForeignKey(Parcel.id))
    text: Mapped[str]


class Shipment(Base):
    order_id: Mapped[int] = mapped_column(ForeignKey(Order.id))
    label_id: Mapped[int] = mapped_column(ForeignKey(Label.id))


class Mailing(Base):
    text: Mapped[str]


class Recipient(Base):
    mailing_id: Mapped[int] = mapped_column(ForeignKey(Mailing.id), index=True)
    email: Mapped[str]
    is_sent: Mapped[bool] = mapped_column(default=False)


class Message(Base):
    """A message in a customer's inbox on the site."""

    recipient_id: Mapped[int] = mapped_column(ForeignKey(Recipient.id))
    text: Mapped[str]
