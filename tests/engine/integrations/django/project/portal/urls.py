from django.contrib import admin
from django.urls import path

from taskmq.web.django import dashboard_urls

from .celery import app

urlpatterns = [
    path("admin/", admin.site.urls),
    path("ops/taskmq/", dashboard_urls(read_only=lambda request: not request.user.is_superuser)),
    path("ops/celery/", dashboard_urls(app)),
]
