"""Each request is one transaction. If it is rolled back, so are its jobs and signals."""

import json

from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_GET, require_POST

from . import tasks
from .models import Mailing, Order, Parcel, Product, Recipient


@require_POST
def create_product(request: HttpRequest) -> JsonResponse:
    body = json.loads(request.body)
    product = Product.objects.create(cents=body["cents"], stock=body["stock"])
    return JsonResponse({"id": product.pk})


@require_POST
def place_order(request: HttpRequest) -> JsonResponse:
    body = json.loads(request.body)
    product, quantity = get_object_or_404(Product, pk=body["product"]), body["quantity"]
    order = Order.objects.create(product=product, quantity=quantity, cents=quantity * product.cents)
    order.job_id = tasks.submit(tasks.fulfil, order.pk)
    order.save()
    return JsonResponse({"id": order.pk})


@require_GET
def show_order(request: HttpRequest, order_id: int) -> JsonResponse:
    order = get_object_or_404(Order, pk=order_id)
    return JsonResponse({"status": order.status, "job": order.job_id})


@require_POST
def pack_order(request: HttpRequest, order_id: int) -> JsonResponse:
    order = get_object_or_404(Order, pk=order_id)
    parcel = Parcel.objects.create(order=order, grams=json.loads(request.body)["grams"])
    tasks.signal(order.job_id, "packed", parcel.pk)
    return JsonResponse({"id": parcel.pk})


@require_POST
def start_mailing(request: HttpRequest) -> JsonResponse:
    body = json.loads(request.body)
    mailing = Mailing.objects.create(text=body["text"])
    Recipient.objects.bulk_create(Recipient(mailing=mailing, email=each) for each in body["emails"])
    tasks.submit(tasks.send_mailing, mailing.pk)
    return JsonResponse({"id": mailing.pk})
