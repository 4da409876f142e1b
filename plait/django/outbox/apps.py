"""Names the app, since its default label would be "outbox"."""

from django.apps import AppConfig


class OutboxConfig(AppConfig):  # type: ignore[misc]  # Django has no annotations
    name = "plait.django.outbox"
    label = "plait_outbox"
    verbose_name = "Plait outbox"
