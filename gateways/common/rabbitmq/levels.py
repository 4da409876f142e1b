"""The feature level that a file of RabbitMQ's definitions needs, so that an import can refuse it at the start.

Only Plait's own settings, in a policy or a queue, can need more than the lowest level at which a cluster serves.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import trio
from msgspec import ValidationError

from cluster.catalogue.command_features import feature_to_propose
from cluster.model.commands import Command, CreateTopic
from cluster.model.definition_commands import PutPolicy
from cluster.model.features import FIRST_FEATURE
from plait.wire import rabbitmq_definitions as file


async def level_of_definitions(definitions: file.Definitions) -> int:
    """Return the highest level among a file's objects, even those that exist. The import reports invalid ones."""
    level = FIRST_FEATURE
    for command in _commands(definitions):
        level = max(level, feature_to_propose(command))
        await trio.lowlevel.checkpoint()
    return level


def _commands(definitions: file.Definitions) -> Iterator[Command]:
    """Yield commands with the settings of those that the import would submit."""
    policies = list(definitions.policies)
    for parameter in definitions.parameters:
        if parameter.component == file.OPERATOR_POLICY:
            with suppress(ValidationError):
                policies.append(parameter.as_policy())
    for policy in policies:
        yield PutPolicy(
            policy.vhost,
            policy.name,
            policy.pattern,
            policy.apply_to,
            policy.priority,
            policy.definition,
            operator=False,
        )
    for queue in definitions.queues:
        if queue.plait_settings:
            yield CreateTopic("queue", queue.name, queue.plait_settings)
