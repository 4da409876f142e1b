"""Applies the commands for definitions, accounts, cluster settings, subscriptions, Redis keys and mirrors.

Each has its own table, which checks and applies the command. These functions give the table what it needs from the
rest of the catalogue, and count the change. `needed` is the feature level that the command needs.
"""

from __future__ import annotations

from cluster.catalogue.machine import Catalogue
from cluster.catalogue.topics import Topic
from cluster.model.account_commands import AccountCommand
from cluster.model.commands import ChangeMirrors
from cluster.model.definition_commands import (
    ChangeClusterSettings,
    CreateVirtualHost,
    Definition,
    DeleteVirtualHost,
    PutVirtualHost,
)
from cluster.model.features import LEVEL_7, LEVEL_8
from cluster.model.mirror_commands import ApproveFinish, RecordCopiedGroups
from cluster.model.redis_key_commands import ExpireKeys, KeyCommand
from cluster.model.subscription_commands import SubscriptionCommand


def apply_definition(
    catalogue: Catalogue, command: Definition | AccountCommand | ChangeClusterSettings, needed: int
) -> None:
    # Replay only: in a log from below level 8, a user's tags are stored sorted. Later, they keep their order.
    catalogue.definitions.users.sorts_tags = catalogue.features_used < LEVEL_8
    if isinstance(command, ChangeClusterSettings):
        changed = catalogue.shared_settings.change(command.values, command.reset)
        # The `kafka_*` settings are defaults for the topics of Kafka clients.
        catalogue.topic_table.inherit(catalogue.shared_settings.to_snapshot())
        if not catalogue.settings.moves_paused:
            catalogue.moves_paused_at_ms = None
        elif catalogue.moves_paused_at_ms is None:
            catalogue.moves_paused_at_ms = max(catalogue.log_time_ms, command.log_time_ms)
    elif isinstance(command, AccountCommand):
        # An account's epoch is the catalogue version from which its logins are valid.
        # Replay only: a log from below level 8 has no epochs.
        catalogue.accounts.next_epoch = catalogue.version + 1 if catalogue.features_used >= LEVEL_8 else 0
        changed = catalogue.accounts.apply(command)
    elif isinstance(command, CreateVirtualHost | PutVirtualHost | DeleteVirtualHost):
        before = {vhost.namespace for vhost in catalogue.definitions.vhosts.all()}
        changed = catalogue.definitions.apply(command, catalogue.features_used)
        after = {vhost.namespace for vhost in catalogue.definitions.vhosts.all()}
        # Tell the Redis keys about each namespace that was registered or removed.
        for namespace in before.symmetric_difference(after):
            catalogue.keys.follow_namespace(namespace, is_registered=namespace not in before)
    else:
        changed = catalogue.definitions.apply(command, catalogue.features_used)
    if changed:
        catalogue.bump_version(command.log_time_ms)
        catalogue.features_used = max(catalogue.features_used, needed)


def change_subscriptions(catalogue: Catalogue, command: SubscriptionCommand, needed: int) -> Topic | None:
    """Apply a subscription command. Return the topic if its subscriptions changed."""
    has_level_7 = catalogue.features >= LEVEL_7  # Replay only: logs from below that level have a lower limit
    next_version = catalogue.version + 1  # the version after this command, if it changes anything
    changed_topic_id = catalogue.subscriptions.apply(
        command, next_version, catalogue.consumer_is_live, has_level_7
    )
    if changed_topic_id:  # 0 if nothing changed
        catalogue.bump_version(command.log_time_ms)
        catalogue.features_used = max(catalogue.features_used, needed)
    return catalogue.topic_table.by_id(changed_topic_id)


def change_keys(catalogue: Catalogue, command: KeyCommand, needed: int) -> None:
    now_ms = max(catalogue.log_time_ms, command.log_time_ms)
    if isinstance(command, ExpireKeys):
        catalogue.keys.expire(now_ms)
    else:
        is_new_request = catalogue.keys.change(command, now_ms)
        if not is_new_request:
            return
    catalogue.bump_version(now_ms)
    catalogue.features_used = max(catalogue.features_used, needed)


def change_mirrors(catalogue: Catalogue, command: ChangeMirrors | ApproveFinish | RecordCopiedGroups) -> None:
    if not isinstance(command, ChangeMirrors):
        catalogue.mirror_notes.apply(command, catalogue.mirrors)
        catalogue.bump_version(command.log_time_ms)
        return
    next_version = catalogue.version + 1
    changed = catalogue.mirrors.apply(command.change, catalogue.topic_table, next_version, command.log_time_ms)
    if changed:
        catalogue.bump_version(command.log_time_ms)
