"""The tenant model."""

from django_tenants.models import TenantMixin


class Customer(TenantMixin):
    auto_create_schema = False
