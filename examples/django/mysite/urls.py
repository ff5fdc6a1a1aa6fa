from django.urls import path
from shop import views

urlpatterns = [
    path("products", views.create_product),
    path("orders", views.place_order),
    path("orders/<int:order_id>", views.show_order),
    path("orders/<int:order_id>/parcel", views.pack_order),
    path("mailings", views.start_mailing),
]
