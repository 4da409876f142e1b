"""Keeps released module names importable, for programs and for pickles. An old name gives the current module."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

MOVED = {
    "plait.client.access_keys": "plait.client.users",
    "plait.client.acting": "plait.client.queues.admin",
    "plait.client.browse": "plait.client.queues.browse",
    "plait.client.consumer": "plait.client.queues.consumer",
    "plait.client.dead_letter": "plait.client.settings",
    "plait.client.delivery": "plait.client.messages.delivery",
    "plait.client.environment": "plait.client.network.environment",
    "plait.client.group": "plait.client.topics.group",
    "plait.client.leaders": "plait.client.publishing.leaders",
    "plait.client.looking": "plait.client.queues.browse",
    "plait.client.outside": "plait.client.network.environment",
    "plait.client.producer": "plait.client.publishing.producer",
    "plait.client.queue": "plait.client.queues.queue",
    "plait.client.queue_admin": "plait.client.queues.admin",
    "plait.client.reader": "plait.client.topics.reader",
    "plait.client.receive": "plait.client.queues.receive",
    "plait.client.replies": "plait.client.queues.replies",
    "plait.client.shared_subscription": "plait.client.topics.shared_subscription",
    "plait.client.sharing": "plait.client.topics.shared_subscription",
    "plait.client.subscription": "plait.client.topics.subscription",
    "plait.client.topic": "plait.client.topics.topic",
    "plait.settings": "plait.config.settings",
    "plait.wire.dead_letters": "plait.wire.headers.dead_letters",
    "plait.wire.deaths": "plait.wire.headers.dead_letters",
    "plait.wire.delivery": "plait.wire.headers.delivery",
    "plait.wire.records": "plait.wire.batch.records",
}
"""Former modules that defined a public class or were named in the documentation."""

RENAMED = {
    "plait.client.acting": {"REDRIVE_LOOK_S": "REDRIVE_POLL_S"},
    "plait.client.environment": {"Outside": "ClientEnvironment"},
    "plait.client.looking": {"Looking": "Browsable"},
    "plait.client.outside": {"Outside": "ClientEnvironment"},
    "plait.client.sharing": {"HasSubscriptions": "SubscriptionAdmin"},
}
"""Former names in those modules."""


class MovedModuleFinder:
    """A finder and loader for `sys.meta_path`."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # Subclassing importlib.abc.Loader would make `import plait` much slower.
        return ModuleSpec(name, self) if name in MOVED else None  # type: ignore[arg-type]  # a Loader

    def create_module(self, spec: ModuleSpec) -> None:
        """Use a default module, which `exec_module` replaces."""

    def exec_module(self, placeholder: ModuleType) -> None:
        name = placeholder.__name__
        module = import_module(MOVED[name])
        for old, new in RENAMED.get(name, {}).items():
            setattr(module, old, getattr(module, new))
        sys.modules[name] = module
