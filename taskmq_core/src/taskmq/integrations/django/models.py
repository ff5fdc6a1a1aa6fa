"""The outbox table's model, for Django's migrations. `DjangoOutboxTable` has the queries."""

from __future__ import annotations

from django.db import models

from .table_access import TABLE

__all__ = ["OutboxJob"]


class OutboxJob(models.Model):  # type: ignore[misc]  # Django has no type annotations
    """A job that was submitted in a transaction, until the store has it."""

    place = models.BigAutoField(primary_key=True)
    channel = models.CharField(max_length=64)
    batch = models.BigIntegerField(db_index=True)
    id = models.TextField()
    workflow = models.TextField(null=True)
    envelope = models.BinaryField()
    extras = models.BinaryField(null=True)
    created_at = models.FloatField()
    refused = models.TextField(null=True)
    stored_as = models.TextField(null=True)

    class Meta:
        db_table = TABLE
        default_permissions = ()
