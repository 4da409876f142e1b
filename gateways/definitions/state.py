"""A private copy of the catalogue, on which `plait apply` can try commands.

A `Place` is the position of an item in a definitions file. An `Entry` is an existing item, in the form in which
backups store it.
"""

from __future__ import annotations

from cluster.admission.limit_log import LimitCounts, LimitLog
from cluster.catalogue import handlers
from cluster.catalogue.backup import is_exclusive
from cluster.catalogue.machine import Catalogue, Result
from cluster.catalogue.topics import Topic
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.commands import Command, encode_command
from cluster.model.topic_settings import QueueSettings, Settings
from gateways.definitions.declarations import Declarations
from gateways.definitions.places import Names, Place
from node.broker.admin.previews import with_limits
from node.broker.auth.access_control import AccessControl
from plait.wire.backup.entries import BindingEntry, Entry, QueueEntry
from replication.runtime.environment import Clock


class State:
    def __init__(self, catalogue: Catalogue, record_limit_bytes: int, clock: Clock) -> None:
        self.catalogue = catalogue
        self.tables = catalogue.definitions
        self.names = Names(catalogue)
        self.record_limit_bytes = record_limit_bytes
        self.clock = clock
        limit_log = LimitLog(LimitCounts(), clock.monotonic_ns)
        self.access = AccessControl(catalogue, clock, enforced=lambda: True, limits_reached=limit_log)
        """The permission checks, as if logins were on."""

    def copy(self) -> State:
        catalogue = Catalogue()
        catalogue.restore(self.catalogue.snapshot())
        return State(catalogue, self.record_limit_bytes, self.clock)

    def apply(self, command: Command) -> Result:
        """Apply a command to this copy. Raises PlaitError."""
        result = handlers.apply_command(self.catalogue, self.catalogue.applied_index + 1, encode_command(command))
        if result.error is not None:
            raise result.error
        self.access.reconcile()
        return result

    def settings_of(self, topic: Topic) -> Settings:
        """Return the settings in effect, under policies and the cluster's limits."""
        return with_limits(topic.settings, self.catalogue.shared_settings)

    def declarations(self, place: Place) -> Declarations:
        """Return the translator between a file's queue or topic and its settings."""
        kind = place.kind.removesuffix("s")  # "queues" becomes "queue"
        namespace = place.namespace
        # A namespace that is not registered as a virtual host gets a virtual host's default settings.
        vhost = self.tables.vhosts.of_namespace(namespace) or VirtualHost(namespace, namespace)
        return Declarations(kind, place.name, vhost, self.record_limit_bytes)

    def is_temporary(self, entry: Entry) -> bool:
        """Return whether an entry is a temporary queue or its binding. Those are neither exported nor pruned."""
        if isinstance(entry, BindingEntry) and entry.to == "queue":
            return self._is_temporary_queue(entry.destination)
        return isinstance(entry, QueueEntry) and self._is_temporary_queue(entry.name)

    def temporary_bindings(self) -> list[BindingEntry]:
        """Return the bindings of temporary queues, including exclusive ones, which `export.items_of` omits."""
        return [
            BindingEntry(
                binding.vhost,
                binding.source,
                "queue",
                binding.destination,
                binding.routing_key,
                dict(binding.arguments),
                attributes={},
            )
            for binding in self.tables.exchanges.bindings
            if binding.to == "queue" and self._is_temporary_queue(binding.destination)
        ]

    def _is_temporary_queue(self, key: str) -> bool:
        is_server_named = self.names.place_of("queues", key).name.startswith("amq.")
        if is_server_named:
            return True
        queue = self.catalogue.topic(key)
        if queue is None or not isinstance(queue.declared, QueueSettings):
            return False
        return is_exclusive(queue) or queue.declared.auto_delete
