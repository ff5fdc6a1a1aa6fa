from django.urls import path
from reports import views

urlpatterns = [
    path("reports/<int:pages>", views.create_report),
    path("jobs/<slug:job_id>", views.job_status),
]
