from decimal import Decimal

from django.db import connection
from mail.tasks import send

from celery import shared_task


@shared_task
def total(prices):
    return str(sum(Decimal(each) for each in prices))


@shared_task
def confirm(address):
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    return send.delay(address).id


@shared_task
def weekday(day):
    return day.isoweekday()
