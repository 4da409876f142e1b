"""RabbitMQ's queue leader locator, which says where a new queue is led."""

from __future__ import annotations

from cluster.model.topic_settings import Settings
from cluster.policies.settings import Overlay
from plait.wire.queue_arguments import given_arguments

_KEYS = ("queue-leader-locator", "queue-master-locator")
"""The second is the name in RabbitMQ 3."""


def is_client_local(declared: Settings, overlay: Overlay | None) -> bool:
    """Return whether a queue should be led on the node of the client that declares it, which is the default.

    A policy wins over a queue argument. Every locator other than `client-local` is treated as `balanced`.
    """
    policy = overlay.policies.definition if overlay is not None else {}
    arguments = given_arguments(declared.attributes)
    for key in _KEYS:
        locator = policy.get(key, arguments.get(f"x-{key}"))
        if locator is not None:
            return bool(locator == "client-local")
    return True
