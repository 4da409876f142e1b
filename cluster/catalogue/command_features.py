"""The feature level that a catalogue command needs when it is proposed and when it is applied.

A feature level is a version of the stored formats. The cluster uses a level only once all its nodes support it.
"""

from __future__ import annotations

from msgspec.structs import replace

from cluster.auth.issuers import LEVEL_9_FIELDS
from cluster.auth.passwords import has_two_spellings, is_imported
from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.exchanges.table import is_consistent_hash
from cluster.model.account_commands import PutIssuer
from cluster.model.commands import ChangeTopic, Command, feature_of
from cluster.model.definition_commands import ChangeClusterSettings, DeclareExchange, PutUser
from cluster.model.features import LEVEL_7, LEVEL_8, LEVEL_9
from cluster.model.topic_settings import declared_feature
from plait.wire.passwords import split_pair

_CHANGED_AT_LEVEL_5 = (
    "timestamps",
    "attributes",
    "max_priority",
    "dead_letter_exchange",
    "dead_letter_routing_key",
    "dead_letter_namespace",
)
"""Settings that need level 6, but that Plait 0.1 allowed to be changed at level 5.

Old logs may hold such changes, so `feature_to_apply` ignores these settings.
"""


def feature_to_propose(command: Command) -> int:
    """Return the lowest feature level (cluster/model/features.py) at which all nodes understand a command."""
    if isinstance(command, ChangeClusterSettings):
        return max(feature_of(command), declared_feature(ClusterSettings, [*command.values, *command.reset]))
    if isinstance(command, PutIssuer) and any(name in command.fields for name in LEVEL_9_FIELDS):
        return LEVEL_9
    # A command that sets a password needs the level that can read its hashes (cluster/auth/passwords.py).
    hashes = command.password if isinstance(command, PutUser) else getattr(command, "password_hash", "")
    sha256, sha512 = split_pair(hashes)
    if sha512:
        return LEVEL_9
    if has_two_spellings(sha256):  # it has keys for the password both with and without SASLprep
        return LEVEL_8
    if isinstance(command, PutUser) and is_imported(command.password):  # a hash from RabbitMQ
        return LEVEL_7
    if isinstance(command, DeclareExchange) and is_consistent_hash(command):
        return LEVEL_7
    return feature_of(command)


def feature_to_apply(command: Command) -> int:
    """Return the level that the catalogue checks, so that a logged command has the same outcome on replay."""
    if isinstance(command, ChangeTopic):
        checked = {name: value for name, value in command.settings.items() if name not in _CHANGED_AT_LEVEL_5}
        command = replace(command, settings=checked)
    return feature_to_propose(command)
