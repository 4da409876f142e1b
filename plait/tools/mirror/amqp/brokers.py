"""What both brokers have at one moment, and what the target will have once the mirror has created its queues."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from plait.tools.mirror.amqp.rabbitmq import Listed
from plait.tools.mirror.amqp.topology import Queue, Topology, queue_in_plait
from plait.tools.mirror.context import Context
from plait.wire.mirror.operations import DescribeHost
from plait.wire.mirror.queue_rules import Policy, QueueRules, VirtualHost


class Brokers:
    def __init__(self, context: Context, listed: Listed) -> None:
        self.listed = listed
        self._context = context
        self.plait = Topology(
            context.plait.run(DescribeHost(context.namespace)),
            {name: local.rules or QueueRules() for name, local in context.local.items()},
        )
        self.rabbitmq = Topology(
            listed.vhost or VirtualHost(), {name: queue.rules for name, queue in listed.queues.items()}
        )
        self.source = self.rabbitmq if context.is_inbound else self.plait
        self.target = self.plait if context.is_inbound else self.rabbitmq
        in_plait = {name: queue_in_plait(name, local) for name, local in context.local.items()}
        self.source_queues: dict[str, Queue] = listed.queues if context.is_inbound else in_plait
        self.target_queues: dict[str, Queue] = in_plait if context.is_inbound else listed.queues
        """As they are declared. Unlike `target`, these lack Plait's default limits."""
        self.unrelated = sorted(
            name for name, local in context.local.items() if not (name in listed.queues or local.is_temporary)
        )
        """Plait's lasting queues and topics that RabbitMQ lacks. They belong to other applications."""

    def policies_to_import(self) -> list[Policy]:
        """Return RabbitMQ's policies that Plait lacks, unless they could remove another application's messages."""
        in_plait = {(policy.name, policy.is_operator) for policy in self.plait.vhost.policies}
        missing = [
            policy for policy in self.rabbitmq.vhost.policies if (policy.name, policy.is_operator) not in in_plait
        ]
        if missing and self.unrelated:
            self._context.notice(
                f"policies are left to `plait import rabbitmq`, as they could also apply to {self.unrelated[0]!r}"
            )
            return []
        return missing

    def has_other_default_type(self) -> bool:
        """Return whether a declaration without a queue type means something else in Plait than in RabbitMQ."""
        vhost = self.listed.vhost
        return vhost is not None and vhost.default_queue_type != self.plait.vhost.default_queue_type

    def may_change_default_type(self) -> bool:
        return not any(self._context.local[name].created_by == "amqp" for name in self.unrelated)

    def planned_target(self, names: Collection[str]) -> Topology:
        """Return the target as it will be after these queues have been created there."""
        queues = dict(self.target.queues)
        vhost = self.target.vhost
        if not self._context.is_inbound:
            for name in names:
                if name not in queues:
                    queues[name] = self.source_queues[name].with_policies(vhost.policies, is_applied=False).rules
            return Topology(vhost, queues)
        new_policies = self.policies_to_import()
        policies = [*vhost.policies, *new_policies]
        for name, queue in self.source_queues.items():  # any of them may be created for another's dead letters
            local = self._context.local.get(name)
            if local is None:
                queues[name] = queue.with_policies(policies, is_applied=False).rules
            elif new_policies and local.created_by == "amqp":
                queues[name] = queue_in_plait(name, local).with_policies(policies, is_applied=False).rules
        existing = {exchange.name for exchange in vhost.exchanges}
        new_exchanges = [exchange for exchange in self.source.vhost.exchanges if exchange.name not in existing]
        planned = replace(
            vhost,
            exchanges=[*vhost.exchanges, *new_exchanges],
            bindings=[*vhost.bindings, *self.source.vhost.bindings],
        )
        return Topology(planned, queues)
