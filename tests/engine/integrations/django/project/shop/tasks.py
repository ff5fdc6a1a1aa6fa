import taskmq

from .models import Order


@taskmq.task
def ship(order_id):
    return Order.objects.filter(pk=order_id).update(status="shipped")


@taskmq.task
def echo(value):
    return value
