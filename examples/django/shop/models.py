"""No constraint prevents a second invoice or shipment for an order: the steps do."""

from django.db import models


class Product(models.Model):
    cents = models.IntegerField()
    stock = models.IntegerField()
    revenue = models.IntegerField(default=0)


class Order(models.Model):
    product = models.ForeignKey(Product, models.PROTECT)
    quantity = models.IntegerField()
    cents = models.IntegerField()
    status = models.TextField(default="placed")
    job_id = models.TextField(default="")


class Reservation(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    quantity = models.IntegerField()


class Invoice(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    cents = models.IntegerField()
    charge_id = models.TextField()


class Parcel(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    grams = models.IntegerField()


class Label(models.Model):
    parcel = models.ForeignKey(Parcel, models.CASCADE)
    text = models.TextField()


class Shipment(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    label = models.ForeignKey(Label, models.CASCADE)


class Mailing(models.Model):
    text = models.TextField()


class Recipient(models.Model):
    mailing = models.ForeignKey(Mailing, models.CASCADE)
    email = models.TextField()
    is_sent = models.BooleanField(default=False)


class Message(models.Model):
    """A message in a customer's inbox on the site."""

    recipient = models.ForeignKey(Recipient, models.CASCADE)
    text = models.TextField()
