"""The feature level that a file of RabbitMQ's definitions needs, so that an import can refuse it at the start."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import trio
from msgspec import ValidationError, convert

from cluster.catalogue.command_features import feature_to_propose
from cluster.model.account_commands import PutAccount
from cluster.model.commands import Command, CreateTopic
from cluster.model.definition_commands import Bind, DeclareExchange, PutPolicy, PutVirtualHost, SetQuota
from cluster.model.features import FIRST_FEATURE
from cluster.policies.policy import IMPORTED_KEYS
from node.broker.access.virtual_hosts import quotas_of
from plait.wire import rabbitmq_definitions as file
from plait.wire.errors import PlaitError
from plait.wire.queue_arguments import parse_declaration
from plait.wire.quotas import NAMESPACE


async def level_of_definitions(definitions: file.Definitions) -> int:
    """Return the highest level among a file's objects, even those that exist. The import reports invalid ones."""
    level = FIRST_FEATURE
    for command in _commands(definitions):
        level = max(level, feature_to_propose(command))
        await trio.lowlevel.checkpoint()
    return level


def _commands(definitions: file.Definitions) -> Iterator[Command]:
    """Yield commands with the contents of those that the import would submit."""
    yield from _vhost_commands(definitions)
    yield from _policy_commands(definitions)
    yield from _routing_commands(definitions)
    for user in definitions.users:
        # The hash is left out, because it is stored in a form that the oldest node can read.
        yield PutAccount(user.name, "", keep_password=False, tags=user.tag_list)


def _vhost_commands(definitions: file.Definitions) -> Iterator[Command]:
    for vhost in definitions.vhosts:
        fields = vhost.fields()
        if fields["default_queue_type"] != "classic":  # for older nodes, the import leaves out the other fields
            yield PutVirtualHost(vhost.name, "", fields)
    for parameter in definitions.parameters:
        if parameter.component == file.VHOST_LIMITS:
            with suppress(ValidationError, PlaitError):
                yield from _limit_commands(parameter.vhost, convert(parameter.value or {}, dict[str, int]))


def _limit_commands(vhost: str, limits: dict[str, int]) -> Iterator[Command]:
    if quotas := quotas_of(limits):
        yield SetQuota(NAMESPACE, vhost, quotas)
    if unlimited := {name: limit for name, limit in limits.items() if limit < 0}:
        yield PutVirtualHost(vhost, "", {"unlimited": unlimited})


def _policy_commands(definitions: file.Definitions) -> Iterator[Command]:
    policies = list(definitions.policies)
    for parameter in definitions.parameters:
        if parameter.component == file.OPERATOR_POLICY:
            with suppress(ValidationError):
                policies.append(parameter.as_policy())
    for policy in policies:
        # For older nodes, the import leaves out the keys that have no effect.
        keys = {key: value for key, value in policy.definition.items() if key not in IMPORTED_KEYS}
        yield PutPolicy(
            policy.vhost,
            policy.name,
            policy.pattern,
            policy.apply_to,
            policy.priority,
            keys,
            operator=False,
        )


def _routing_commands(definitions: file.Definitions) -> Iterator[Command]:
    for exchange in definitions.exchanges:
        yield DeclareExchange(
            exchange.vhost,
            exchange.name,
            exchange.type or "direct",
            exchange.durable,
            exchange.auto_delete,
            exchange.internal,
            exchange.arguments,
        )
    for queue in definitions.queues:
        with suppress(PlaitError):
            arguments = ({"x-queue-type": queue.type} if queue.type else {}) | queue.arguments
            declared = parse_declaration(
                queue.name, queue.vhost, arguments, durable=queue.durable, auto_delete=queue.auto_delete
            )
            yield CreateTopic(declared.kind, queue.name, queue.plait_settings or declared.settings())
    for binding in definitions.bindings:
        yield Bind(
            binding.vhost,
            binding.source,
            binding.destination_type,
            binding.destination,
            binding.routing_key,
            binding.arguments,
        )
