"""Reads the option OUTBOX of the task backends. It works without the Tasks framework."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS

APP = "plait.django.outbox"


def database_of(options: Mapping[str, Any]) -> str | None:
    """Return the alias of the database whose outbox a backend uses. Raises ImproperlyConfigured."""
    option = options.get("OUTBOX")
    if not option:
        return None
    alias = DEFAULT_DB_ALIAS if option is True else option
    if not isinstance(alias, str) or alias not in settings.DATABASES:
        raise ImproperlyConfigured(f"The option OUTBOX must be True or an alias in DATABASES, got {option!r}.")
    if not apps.is_installed(APP):
        raise ImproperlyConfigured(f"The option OUTBOX needs {APP!r} in INSTALLED_APPS. Add it, and migrate.")
    return alias


def broker_of_outbox(alias: str) -> dict[str, Any]:
    """Return the arguments of `Worker.run` for the relay of a database. Raises ImproperlyConfigured."""
    backends = [backend.get("OPTIONS", {}) for backend in getattr(settings, "TASKS", {}).values()]
    brokers = [
        {"address": options.get("ADDRESS"), "namespace": options.get("NAMESPACE")}
        for options in backends
        if database_of(options) == alias
    ]
    if any(broker != brokers[0] for broker in brokers):
        raise ImproperlyConfigured(
            f"The backends that use the outbox of {alias!r} need the same ADDRESS and NAMESPACE."
        )
    return brokers[0] if brokers else {}
