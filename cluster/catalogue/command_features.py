"""The feature level that a catalogue command needs when it is proposed and when it is applied.

`@command` declares the level of a command and of its later fields. `_CONTENTS` has the rules for what is inside
the fields (cluster/model/level_rules.py).

Replay only: the levels up to FLOOR, here and in the declarations of commands, settings and keys. The catalogue's
logs of 0.4.0 and earlier hold commands that were refused for their level, and replay must refuse them too. The
other logs need no such levels, because their replicas never refused a command for its level.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from cluster.auth.issuers import LATER_FIELDS, Issuer
from cluster.auth.passwords import has_two_spellings, is_imported
from cluster.auth.users import Permissions
from cluster.catalogue.cluster_settings import ClusterSettings
from cluster.catalogue.group_configs import CONFIGS
from cluster.exchanges.consistent_hash import HASH_HEADER, HASH_PROPERTY, PROPERTIES
from cluster.exchanges.matchers import MATCH, MATCHES
from cluster.exchanges.table import DELAYED_MATCHING, DELAYED_TYPE, TYPES, is_consistent_hash
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model import account_commands as accounts
from cluster.model import commands, move_commands, spread_commands  # noqa: F401 - they register commands
from cluster.model import definition_commands as definitions
from cluster.model.command_table import CATALOGUE
from cluster.model.commands import ChangeTopic, Command
from cluster.model.comparison_commands import RecordComparison
from cluster.model.definition_commands import DeclareExchange, PutPolicies, PutPolicy
from cluster.model.features import LEVEL_6, LEVEL_7, LEVEL_8, LEVEL_9, LEVEL_10
from cluster.model.level_rules import PLAIN, Each, Keys, OneOf, Record, Rule, When, level_of, plain, struct_row
from cluster.model.mirror_commands import RecordCopiedGroups
from cluster.model.names import NAME_LEVEL
from cluster.model.nodes import Node
from cluster.model.subscription_commands import ChangeSubscription, Subscribe
from cluster.model.subscription_settings import SubscriptionSettings
from cluster.model.topic_settings import PARTITIONS_LEVEL, QueueSettings, TopicSettings, setting_levels
from cluster.policies.policy import POLICY_LEVELS, Policy
from plait.wire.backup.histories import Claim
from plait.wire.mirror.registry import Change
from plait.wire.native.requests.exchanges import ALTERNATE_EXCHANGE, POLICY_ALTERNATE_EXCHANGE
from plait.wire.passwords import split_pair
from plait.wire.quotas import QUOTAS

_TOPIC_OR_QUEUE_SETTINGS: Rule = [setting_levels(TopicSettings), setting_levels(QueueSettings)]
_SUBSCRIPTION_SETTINGS = setting_levels(SubscriptionSettings)
_CLUSTER_SETTINGS = setting_levels(ClusterSettings)
_EXCHANGE_TYPES = OneOf(plain(TYPES) | {"x-delayed-message": LEVEL_6, "x-consistent-hash": LEVEL_7})
_HASH_PROPERTIES = OneOf(plain(PROPERTIES))
_EXCHANGE_ARGUMENTS = Keys(
    {
        ALTERNATE_EXCHANGE: PLAIN,
        POLICY_ALTERNATE_EXCHANGE: LEVEL_6,
        DELAYED_MATCHING: _EXCHANGE_TYPES,
        HASH_HEADER: PLAIN,  # only a consistent-hash exchange reads these two, and its type has the level
        HASH_PROPERTY: _HASH_PROPERTIES,
    }
)
_RIGHTS = Keys(plain(Permissions.__struct_fields__))
_HASHES: list[Rule] = [  # see cluster/auth/passwords.py
    When("from RabbitMQ", is_imported, LEVEL_7),
    When("with and without SASLprep", lambda pair: has_two_spellings(split_pair(pair)[0]), LEVEL_8),
    When("with SHA-512", lambda pair: split_pair(pair)[1], LEVEL_9),
]

_CONTENTS: dict[type, dict[str, Rule]] = {
    commands.CreateTopic: {"name": NAME_LEVEL, "settings": _TOPIC_OR_QUEUE_SETTINGS},
    commands.ResizeTopic: {"partitions": PARTITIONS_LEVEL},
    commands.ChangeTopic: {"settings": _TOPIC_OR_QUEUE_SETTINGS},
    commands.ChangeTopicIf: {"attributes": PLAIN},
    commands.RecordClaim: {"claim": Record(Claim)},
    commands.ChangeMirrors: {"change": Record(Change)},
    RecordComparison: {"reasons": PLAIN},
    RecordCopiedGroups: {"groups": PLAIN},
    Subscribe: {"name": NAME_LEVEL, "settings": _SUBSCRIPTION_SETTINGS},
    ChangeSubscription: {"settings": _SUBSCRIPTION_SETTINGS},
    definitions.PutVirtualHost: {"fields": Record(VirtualHost)},
    definitions.DeclareExchange: {"type": _EXCHANGE_TYPES, "arguments": _EXCHANGE_ARGUMENTS},
    definitions.Bind: {"arguments": Keys({MATCH: OneOf(plain(MATCHES))})},
    definitions.Unbind: {"arguments": PLAIN},
    definitions.ConfigureFanout: {"attributes": PLAIN},
    definitions.PutUser: {"password": _HASHES},
    definitions.ReplacePermissions: {"granted": Each(_RIGHTS)},
    definitions.SetOwnedItems: {"items": PLAIN},
    definitions.ChangeClusterSettings: {"values": _CLUSTER_SETTINGS, "reset": _CLUSTER_SETTINGS},
    definitions.PutPolicy: POLICY_LEVELS,
    definitions.PutPolicies: {"policies": Each(struct_row(Policy, POLICY_LEVELS))},
    definitions.ChangeGroupConfigs: {"values": Keys({name: config.since for name, config in CONFIGS.items()})},
    definitions.ReleaseGroups: {"claims": PLAIN},
    definitions.SetQuota: {"limits": Keys(plain(QUOTAS))},
    accounts.EnableAuthentication: {"password_hash": _HASHES, "decoy_key": PLAIN},
    accounts.CreateAccount: {"password_hash": _HASHES},
    accounts.ChangePassword: {"password_hash": _HASHES},
    accounts.PutAccount: {"password_hash": _HASHES},
    accounts.UpgradePassword: {"password_hash": _HASHES},
    accounts.SetCredential: {"password_hash": _HASHES},
    accounts.RotatePassword: {"password_hash": _HASHES},
    accounts.ChangeRights: {"patterns": _RIGHTS},
    accounts.PutIssuer: {"fields": Keys(plain(Issuer.__struct_fields__) | LATER_FIELDS)},
    accounts.SetIssuerKeys: {"keys": PLAIN},
}
"""The rules by command and field. A command also has those of its base classes."""

CATALOGUE_LEVELS = CATALOGUE.levels(_CONTENTS)

_PartlyChecked = ChangeTopic | DeclareExchange | PutPolicy | PutPolicies
"""Replay only: commands whose contents the releases before level 10 did not check in full."""
_CHANGED_AT_LEVEL_5 = (
    "timestamps",
    "attributes",
    "max_priority",
    "dead_letter_exchange",
    "dead_letter_routing_key",
    "dead_letter_namespace",
)
"""Replay only: settings that need level 6, but that Plait 0.1 allowed to be changed at level 5."""


def feature_to_propose(command: Command) -> int:
    """Return the lowest feature level (cluster/model/features.py) at which all nodes understand a command."""
    return level_of(CATALOGUE_LEVELS, CATALOGUE.to_list(command))


def feature_to_apply(command: Command, nodes: Iterable[Node]) -> int:
    """Return the level below which a replica refuses a command that is in the log already.

    An older leader may log what it does not know, and then refuse it. Newer replicas must refuse it too.

    Replay only: the releases before level 10 did not check all that they knew. If one of `nodes` ran such a
    release and knew the command, it may have acknowledged the command, which must then keep its effect.
    """
    needed = feature_to_propose(_without_parts_that_replicas_ignore(command))
    if isinstance(command, _PartlyChecked) and any(needed <= node.features < LEVEL_10 for node in nodes):
        return _level_checked_before_level_10(command)
    return needed


def _without_parts_that_replicas_ignore(command: Command) -> Command:
    """Remove what needs a level only to be proposed, because no replica has ever refused it."""
    if isinstance(command, DeclareExchange) and command.type != DELAYED_TYPE:
        return replace(command, arguments={})
    return command


def _level_checked_before_level_10(command: _PartlyChecked) -> int:
    match command:
        case ChangeTopic(settings=settings):
            checked = {name: value for name, value in settings.items() if name not in _CHANGED_AT_LEVEL_5}
            return feature_to_propose(replace(command, settings=checked))
        case DeclareExchange() if is_consistent_hash(command):
            return LEVEL_7
    return CATALOGUE.since(command)
