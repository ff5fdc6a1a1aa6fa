"""The tasks and URLs of settings_with_tables."""

import os

from django.conf import settings
from django.contrib import admin
from django.urls import path

import taskmq

urlpatterns = [path("admin/", admin.site.urls)]


@taskmq.task
def report(day="today", *, copies=1):
    return {"day": day, "copies": copies}


if getattr(settings, "HAS_ASYNC_TASK", False):

    @taskmq.task
    async def fetch():
        return "fetched"


@taskmq.task(retry=taskmq.Retry(max_attempts=1))
def fail():
    raise ValueError("no paper", 7)


@taskmq.task(store_result=False)
def quiet(): ...


@taskmq.task(max_deliveries=1)
def crash():
    os._exit(1)
