"""The catalogue's virtual hosts, exchanges, bindings, policies, quotas, users and permissions.

This module enforces referential integrity: a binding needs an existing destination, and deletions cascade.

A virtual host's queues and topics are those whose names begin with its *namespace* and a dot.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from cluster.auth.users import Users
from cluster.catalogue.group_configs import GroupConfigs
from cluster.catalogue.group_owners import GroupClaim, GroupOwners
from cluster.catalogue.owners import Owners
from cluster.catalogue.quotas import Quotas
from cluster.catalogue.topics import Topic, Topics
from cluster.exchanges.table import Exchanges, limit_scale
from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model.definition_commands import (
    Bind,
    ChangeGroupConfigs,
    ClaimGroup,
    ClearPermissions,
    ConfigureFanout,
    CreateVirtualHost,
    DeclareExchange,
    Definition,
    DeleteExchange,
    DeletePolicy,
    DeleteUser,
    DeleteVirtualHost,
    PutPolicies,
    PutPolicy,
    PutUser,
    PutVirtualHost,
    ReleaseGroups,
    ReplacePermissions,
    SetOwnedItems,
    SetPermissions,
    SetQuota,
    Unbind,
)
from cluster.model.features import LEVEL_7
from cluster.model.names import unqualified
from cluster.policies.patterns import PatternSet
from plait.wire.errors import InUse, NotFound

EMPTY_DEFINITIONS: tuple[list[Any], ...] = ([], [[], []], [[], []])
"""What `Definitions.to_snapshot` returns before anything is defined. Used to restore older snapshots."""
AffectsSettings = PutPolicy | PutPolicies | DeletePolicy | CreateVirtualHost | PutVirtualHost | DeleteVirtualHost
"""The commands that can change which policies apply, and with that the settings of any number of topics."""


class Definitions:
    """The virtual host, exchange and user tables. Only the catalogue modifies them."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self.vhosts = topics.vhosts
        policies = topics.policies
        self.policies = policies
        self.exchanges = Exchanges()
        self.exchanges.policy_of = lambda vhost, name: policies.of_exchange(vhost, name).definition
        self.users = Users()
        self.group_configs = GroupConfigs()
        self.group_owners = GroupOwners()
        self.quotas = Quotas(topics, self.vhosts)
        self.owners = Owners()

    def apply(self, command: Definition, features: int) -> bool:
        """Apply a command at the active feature level, and return whether the state changed.

        A PlaitError leaves the state unchanged.
        """
        match command:
            case CreateVirtualHost():
                return self._create_vhost(command)
            case PutVirtualHost():
                return self._put_vhost(command)
            case DeleteVirtualHost():
                return self._delete_vhost(command.name)
            case ChangeGroupConfigs():
                return self.group_configs.change(command.group, command.values)
            case ClaimGroup():
                return self.group_owners.add(GroupClaim(command.group, command.topic, command.user))
            case ReleaseGroups():
                return self.group_owners.remove(command.claims)
            case PutUser():
                return self.users.put(command)
            case DeleteUser():
                return self.users.delete(command)
            case SetQuota():
                return self.quotas.change(command)
            case SetOwnedItems():
                return self.owners.set(command)
            case DeclareExchange():
                return self.exchanges.declare(command, limit_scale(features))
            case DeleteExchange():
                return self.exchanges.delete(command)
            case Bind():
                self.exchanges.find(command.vhost, command.source)  # raises NotFound
                if command.to == "queue":
                    self._check_destination(command.vhost, command.destination)
                return self.exchanges.bind(command, limit_scale(features))
            case Unbind():
                return self.exchanges.unbind(command)
            case ConfigureFanout():
                creates_binding = command.queue != "" and command.create
                if creates_binding:
                    # An SNS subscription is a binding with attributes, and may be created before its queue exists.
                    # A binding without any attribute values is an ordinary one, and needs its queue.
                    # Replay only: in a log from below level 7, every binding needs its queue.
                    may_be_missing = features >= LEVEL_7 and any(command.attributes.values())
                    self._check_destination(command.vhost, command.queue, may_be_missing)
                return self.exchanges.configure_fanout(command, limit_scale(features))
        self.vhosts.find(command.vhost)  # raises NotFound: the remaining commands need a registered vhost
        match command:
            case SetPermissions():
                return self.users.set_permissions(command)
            case ReplacePermissions():
                return self.users.replace_permissions(command)
            case ClearPermissions():
                return self.users.clear_permissions(command)
            case PutPolicy() | PutPolicies() | DeletePolicy():
                return self._change_policies(command)

    def plan(self, command: AffectsSettings, features: int) -> Iterator[list[Topic]]:
        """Return the topics whose settings a command would change, in groups with equal settings.

        The command is applied only to a copy of the vhosts and policies. Raises PlaitError.
        """
        trial = Definitions(Topics(first_group=1))  # it gets no topics, so the first Raft group id is arbitrary
        trial.vhosts.restore(self.vhosts.to_snapshot())
        trial.policies.restore(self.policies.to_snapshot())
        is_changed = trial.apply(command, features)
        has_policies = bool(self.policies or trial.policies)
        if not is_changed or not has_policies:
            return iter(())
        return self._topics.plan_policies(trial.policies, self._patterns_changed_by(command))

    def _patterns_changed_by(self, command: AffectsSettings) -> PatternSet | None:
        """Return the patterns of the names that a command affects, or None if it may change any topic."""
        if not isinstance(command, PutPolicy | PutPolicies | DeletePolicy):
            return None
        return PatternSet(self.policies.patterns_changed_by(command))

    def _change_policies(self, command: PutPolicy | PutPolicies | DeletePolicy) -> bool:
        patterns = self._patterns_changed_by(command)
        changed = (
            self.policies.delete(command) if isinstance(command, DeletePolicy) else self.policies.put(command)
        )
        if changed:
            self._topics.apply_policies(patterns)
        return changed

    def _create_vhost(self, command: CreateVirtualHost) -> bool:
        is_new = self.vhosts.create(command)
        if is_new:
            self._namespaces_changed()
        return is_new

    def _put_vhost(self, command: PutVirtualHost) -> bool:
        changed_vhost = self.vhosts.put(command)
        if changed_vhost is None:
            return False
        if changed_vhost.state == "deleted":
            self._empty_vhost(changed_vhost)
        elif command.namespace:  # only then can the command have created a vhost
            self._namespaces_changed()
        return True

    def _namespaces_changed(self) -> None:
        """Apply the policies again, because existing queues may now belong to another virtual host."""
        if self.policies:
            self._topics.apply_policies()

    def topic_deleted(self, name: str) -> None:
        self.exchanges.drop_queue(name)
        self.quotas.topic_deleted(name)

    def _delete_vhost(self, name: str) -> bool:
        vhost = self.vhosts.check_delete(name)
        if any(_is_in_namespace(topic.name, vhost.namespace) for topic in self._topics.all()):
            raise InUse(
                f"virtual host {name!r} has queues or topics (names that begin with {vhost.namespace}.); it was "
                "not deleted: delete those first"
            )
        self.vhosts.remove(name)
        self._empty_vhost(vhost)
        return True

    def _empty_vhost(self, vhost: VirtualHost) -> None:
        self.exchanges.drop_vhost(vhost.name)
        self.users.drop_vhost(vhost.name)
        self.quotas.drop_namespace(vhost.namespace)
        if self.policies:
            self.policies.drop_vhost(vhost.name)
            # A queue may have been created just before the vhost's deletion, or may now belong to the default one.
            self._topics.apply_policies()

    def _check_destination(self, vhost: str, name: str, may_be_missing: bool = False) -> None:
        namespace = self.vhosts.namespace_of(vhost)
        topic = self._topics.get(name)
        if topic is None:
            is_usable = may_be_missing
        else:
            is_usable = not topic.internal
        if not is_usable or not _is_in_namespace(name, namespace):
            raise NotFound(
                f"there is no queue or topic {name!r:.300} in virtual host {vhost!r}; "
                "nothing was bound: create it first"
            )

    def to_snapshot(self) -> list[list[Any]]:
        # The catalogue stores the other tables in separate snapshot sections.
        return [self.vhosts.to_snapshot(), self.exchanges.to_snapshot(), self.users.to_snapshot()]


def _is_in_namespace(name: str, namespace: str) -> bool:
    return unqualified(namespace, name) is not None
