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

MOVED_INTERNAL = {
    "plait.archive.tiering": "plait.archive.tiers",
    "plait.cli.backup.create": "plait.backup_directory.create",
    "plait.cli.backup.directory": "plait.backup_directory.files",
    "plait.cli.backup.loader": "plait.restore.loader",
    "plait.cli.backup.parts": "plait.backup_directory.parts",
    "plait.cli.backup.record_limit": "plait.restore.record_limit",
    "plait.cli.backup.restore": "plait.restore.restore",
    "plait.cli.backup.sources": "plait.restore.sources",
    "plait.cli.backup.standby": "plait.restore.standby",
    "plait.cli.restore_child": "plait.restore.child",
    "plait.config.admin_password": "plait.server.startup.admin_password",
    "plait.config.certificates": "plait.server.startup.certificates",
    "plait.config.descriptors": "plait.server.startup.descriptors",
    "plait.config.listeners": "plait.server.startup.listeners",
    "plait.config.logging": "plait.server.logging",
    "plait.config.ready": "plait.server.startup.ready",
    "plait.config.removed": "plait.server.startup.removed",
    "plait.config.secret": "plait.server.startup.secret",
    "plait.config.startup": "plait.server.startup.plan",
    "plait.config.testing": "plait.server.startup.testing",
    "plait.garbage_collection": "plait.server.garbage_collection",
    "plait.recover": "plait.server.recover",
    "plait.serve": "plait.server.main",
    "plait.serve_archive": "plait.server.archive",
    "plait.serve_console": "plait.server.console",
    "plait.serve_gateways": "plait.server.gateways",
    "plait.serve_node": "plait.server.lifecycle",
    "plait.serve_testing": "plait.server.testing",
    "plait.serve_tls": "plait.server.tls",
    "plait.shards": "plait.server.shards",
    "plait.shards.count": "plait.server.shards.count",
    "plait.shards.link": "plait.server.shards.link",
    "plait.shards.ports": "plait.server.shards.ports",
    "plait.shards.process": "plait.server.shards.process",
    "plait.shards.supervisor": "plait.server.shards.supervisor",
}
"""Other former modules. They have no type stubs, and their contents may change."""

_CURRENT_NAMES = MOVED | MOVED_INTERNAL

RENAMED = {
    "plait.client.acting": {"REDRIVE_LOOK_S": "REDRIVE_POLL_S"},
    "plait.client.environment": {"Outside": "ClientEnvironment"},
    "plait.client.looking": {"Looking": "Browsable"},
    "plait.client.outside": {"Outside": "ClientEnvironment"},
    "plait.client.sharing": {"HasSubscriptions": "SubscriptionAdmin"},
}
"""For each former module, maps the old names of its renamed classes and constants to their current names."""


class MovedModuleFinder:
    """A finder and loader for `sys.meta_path`."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        # Subclassing importlib.abc.Loader would make `import plait` much slower.
        return ModuleSpec(name, self) if name in _CURRENT_NAMES else None  # type: ignore[arg-type]  # a Loader

    def create_module(self, spec: ModuleSpec) -> None:
        """Use a default module, which `exec_module` replaces."""

    def exec_module(self, placeholder: ModuleType) -> None:
        name = placeholder.__name__
        module = import_module(_CURRENT_NAMES[name])
        for old, new in RENAMED.get(name, {}).items():
            setattr(module, old, getattr(module, new))
        sys.modules[name] = module
