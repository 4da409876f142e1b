"""Creates RabbitMQ's queues in Plait, with their exchanges, bindings and policies.

This is part of `plait mirror`, which copies messages from RabbitMQ, the *source*, into Plait. `context.local` has
the queues and topics that Plait already has, by name.
"""

from __future__ import annotations

from typing import Any

from msgspec import to_builtins

from plait.tools.mirror.amqp.brokers import Brokers
from plait.tools.mirror.amqp.topology import Queue
from plait.tools.mirror.context import Context
from plait.wire.mirror.queue_rules import Binding, Policy


class Definitions:
    def __init__(self, context: Context) -> None:
        self._context = context
        self._vhost = context.gateway.path or "/"
        self._routes: set[tuple[str, str, str]] = set()
        """The exchange, destination and routing key of each binding that RabbitMQ had the last time."""

    def create(self, brokers: Brokers, names: list[str], dry_run: bool = False) -> dict[str, str]:
        """Create the queues, and all that their dead letters can reach, where missing.

        Return why any queue was refused, by name.
        """
        if brokers.listed.vhost is None:
            self._context.notice(
                "exchanges, bindings and policies cannot be read; copy them with `plait import rabbitmq`"
            )
        self._follow_default_type(brokers, dry_run)
        bindings = brokers.source.vhost.bindings
        self._note_removed(bindings)
        reached = {each for name in names for each in brokers.source.chain(name)} & brokers.source_queues.keys()
        policies = brokers.policies_to_import()
        sections = {
            "queues": [_queue_definition(brokers.source_queues[name]) for name in sorted(reached)],
            "exchanges": brokers.listed.exchanges,
            "bindings": [
                to_builtins(binding)
                for binding in bindings
                if binding.destination_type != "queue" or binding.destination in reached
            ],
            "policies": [to_builtins(policy) for policy in policies if not policy.is_operator],
            "parameters": [_operator_policy(policy) for policy in policies if policy.is_operator],
        }
        document = {kind: [item | {"vhost": self._vhost} for item in items] for kind, items in sections.items()}
        refused = {}
        for unmapped in self._context.plait.import_rabbitmq(document, dry_run, keep_existing=True):
            if unmapped["failed"] and unmapped["kind"] == "queue":
                refused[unmapped["name"]] = unmapped["reason"]
            self._context.notice(f"{unmapped['kind']} {unmapped['name']}: {unmapped['reason']}")
        return refused

    def _follow_default_type(self, brokers: Brokers, dry_run: bool) -> None:
        """Give Plait's virtual host RabbitMQ's default queue type, so that plain declarations still succeed."""
        if not brokers.has_other_default_type() or not brokers.may_change_default_type():
            return
        queue_type = brokers.rabbitmq.vhost.default_queue_type
        in_plait = brokers.plait.vhost
        vhost = {
            "name": self._vhost,
            "description": in_plait.description,
            "tags": in_plait.tags,
            "default_queue_type": queue_type,
        }
        self._context.plait.import_rabbitmq({"vhosts": [vhost]}, dry_run, keep_existing=False)
        self._context.notice(f"the default queue type of {self._vhost} becomes {queue_type}, as in RabbitMQ")

    def _note_removed(self, bindings: list[Binding]) -> None:
        """Tell the operator of bindings that RabbitMQ has dropped.

        The mirror does not remove them from Plait, whose own clients may have declared the same binding.
        """
        routes = {(binding.source, binding.destination, binding.routing_key) for binding in bindings}
        for exchange, destination, key in sorted(self._routes - routes):
            if destination in self._context.local:
                self._context.notice(
                    f"RabbitMQ no longer binds {destination} to {exchange} by {key!r}, but Plait does"
                )
        self._routes = routes


def _queue_definition(queue: Queue) -> dict[str, Any]:
    return {
        "name": queue.name,
        "type": queue.type,
        "durable": queue.durable,
        "auto_delete": False,  # auto-delete queues are not mirrored
        "arguments": queue.arguments,
    }


def _operator_policy(policy: Policy) -> dict[str, Any]:
    return {"component": "operator_policy", "name": policy.name, "value": to_builtins(policy)}
