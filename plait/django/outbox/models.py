"""The tables for Django. plait/outbox/tables.py has the same ones."""

from django.db import models


class OutboxRow(models.Model):  # type: ignore[misc]  # Django has no annotations
    id = models.BigAutoField(primary_key=True)
    created_us = models.BigIntegerField()
    destination = models.TextField()
    key = models.BinaryField(null=True)
    value = models.BinaryField(null=True)
    headers = models.BinaryField()
    key_hash = models.BigIntegerField(null=True)
    held_ms = models.BigIntegerField(null=True)
    error = models.TextField(null=True)

    class Meta:
        db_table = "plait_outbox"
        indexes = (
            models.Index(
                fields=["destination", "id"], name="plait_outbox_pending", condition=models.Q(held_ms__isnull=True)
            ),
            models.Index(
                fields=["key_hash", "id"], name="plait_outbox_held", condition=models.Q(held_ms__isnull=False)
            ),
        )


class OutboxName(models.Model):  # type: ignore[misc]  # Django has no annotations
    id = models.IntegerField(primary_key=True)
    name = models.TextField()

    class Meta:
        db_table = "plait_outbox_name"


class InboxRow(models.Model):  # type: ignore[misc]  # Django has no annotations
    id = models.TextField(primary_key=True)
    expires_ms = models.BigIntegerField()

    class Meta:
        db_table = "plait_inbox"
        indexes = (models.Index(fields=["expires_ms"], name="plait_inbox_expiry"),)
