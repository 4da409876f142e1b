"""Catalogue commands for virtual hosts, exchanges, bindings, users, policies, quotas and cluster settings.

`cluster.model.commands` encodes the commands. `@command` takes the number under which a command is logged. `since`
is the feature level that the command needs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from cluster.model.command_table import CATALOGUE, SecretCommand, command


@command(CATALOGUE, 13, since=3)
class CreateVirtualHost(Struct, frozen=True):
    name: str
    namespace: str
    log_time_ms: int = 0


@command(CATALOGUE, 14, since=3)
class DeleteVirtualHost(Struct, frozen=True):
    """Delete a virtual host with its exchanges, bindings, permissions and policies. It must have no queues."""

    name: str
    log_time_ms: int = 0


@command(CATALOGUE, 380, since=8)
class PutVirtualHost(Struct, frozen=True):
    """Change fields of a `VirtualHost`. With a `namespace`, create the vhost if it is missing."""

    amqp_name: str
    namespace: str
    fields: Mapping[str, Any]
    log_time_ms: int = 0


@command(CATALOGUE, 15, since=3)
class DeclareExchange(Struct, frozen=True):
    """Create an exchange unless an equivalent one exists."""

    vhost: str
    name: str
    type: str
    durable: bool
    auto_delete: bool
    """Whether the exchange is deleted when its last outgoing binding is removed."""
    internal: bool
    """Whether clients are barred from publishing to the exchange."""
    arguments: Mapping[str, Any]
    log_time_ms: int = 0


@command(CATALOGUE, 16, since=3)
class DeleteExchange(Struct, frozen=True):
    """Delete an exchange and its bindings."""

    vhost: str
    name: str
    if_unused: bool
    """Whether to fail if the exchange has outgoing bindings."""
    log_time_ms: int = 0


@command(CATALOGUE, 17, since=3)
class Bind(Struct, frozen=True):
    """Bind a queue, topic or exchange to a source exchange."""

    vhost: str
    source: str
    to: str
    """The destination type: "queue" or "exchange"."""
    destination: str
    """The qualified name of a queue or topic, or an exchange in the same virtual host."""
    routing_key: str
    arguments: Mapping[str, Any]
    log_time_ms: int = 0


@command(CATALOGUE, 18, since=3)
class Unbind(Struct, frozen=True):
    """Remove the binding that has exactly these fields."""

    vhost: str
    source: str
    to: str
    destination: str
    routing_key: str
    arguments: Mapping[str, Any]
    log_time_ms: int = 0


@command(CATALOGUE, 205, since=6)
class ConfigureFanout(Struct, frozen=True):
    """Set attributes of a fanout exchange, or of its binding to `queue` without a key or arguments.

    This is how SNS topics and subscriptions are stored. The attributes are their settings.
    """

    vhost: str
    exchange: str
    queue: str
    """The qualified name of a queue, or empty for the exchange itself."""
    create: bool
    """Whether to create the exchange or binding with these attributes, and leave an existing one unchanged."""
    attributes: Mapping[str, str | None]
    """None removes an attribute."""
    log_time_ms: int = 0


@command(CATALOGUE, 19, since=3)
class PutUser(SecretCommand, frozen=True):
    """Create or update a user."""

    name: str
    password: str
    """The salted password hash. An empty string disables password login."""
    keep_password: bool
    """Whether to keep the existing password and ignore `password`."""
    tags: list[str]
    log_time_ms: int = 0


@command(CATALOGUE, 20, since=3)
class DeleteUser(Struct, frozen=True):
    """Delete a user and the user's permissions. No release has logged it; DeleteAccount uses it."""

    name: str
    log_time_ms: int = 0


@command(CATALOGUE, 21, since=3)
class SetPermissions(Struct, frozen=True):
    """Set a user's permissions in a virtual host, as patterns (see cluster/auth/patterns.py)."""

    vhost: str
    user: str
    configure: str
    write: str
    read: str
    log_time_ms: int = 0


@command(CATALOGUE, 22, since=3)
class ClearPermissions(Struct, frozen=True):
    """Revoke a user's access to a virtual host."""

    vhost: str
    user: str
    log_time_ms: int = 0


@command(CATALOGUE, 420, since=9)
class ReplacePermissions(Struct, frozen=True):
    """Replace several users' permissions in a virtual host, all or none."""

    vhost: str
    granted: Mapping[str, Mapping[str, str]]
    """The fields of `Permissions`, by user."""
    cleared: list[str]
    """The users whose permissions in the virtual host are removed."""
    log_time_ms: int = 0


@command(CATALOGUE, 421, since=9)
class SetOwnedItems(Struct, frozen=True):
    """Record what an owner, such as a team, has defined with `plait apply` (see cluster/catalogue/owners.py)."""

    owner: str
    items: bytes
    log_time_ms: int = 0


@command(CATALOGUE, 23, since=3)
class ChangeClusterSettings(Struct, frozen=True):
    """Set cluster settings or reset them to their defaults."""

    values: Mapping[str, Any]
    reset: list[str]
    log_time_ms: int = 0


@command(CATALOGUE, 330, since=7)
class PutPolicy(Struct, frozen=True):
    """Create or replace a policy or operator policy (see cluster/policies/policy.py)."""

    vhost: str
    name: str
    pattern: str
    apply_to: str
    priority: int
    definition: Mapping[str, Any]
    operator: bool
    log_time_ms: int = 0


@command(CATALOGUE, 381, since=8)
class PutPolicies(Struct, frozen=True):
    """Set several policies at once, so that none applies before another that overrides it."""

    vhost: str
    policies: list[list[Any]]
    """The fields of each `Policy`."""
    log_time_ms: int = 0


@command(CATALOGUE, 331, since=7)
class DeletePolicy(Struct, frozen=True):
    vhost: str
    name: str
    operator: bool
    log_time_ms: int = 0


@command(CATALOGUE, 370, since=7)
class ChangeGroupConfigs(Struct, frozen=True):
    """Set configs of a Kafka group, which need not exist. None restores a default."""

    group: str
    values: Mapping[str, Any]
    log_time_ms: int = 0


@command(CATALOGUE, 470, since=11)
class ClaimGroup(Struct, frozen=True):
    """Give a group or subscription to a user, unless another has it (see cluster/catalogue/group_owners.py)."""

    group: str
    topic: str
    user: str
    log_time_ms: int = 0


@command(CATALOGUE, 471, since=11)
class ReleaseGroups(Struct, frozen=True):
    claims: list[list[str]]
    """The fields of each `GroupClaim`."""
    log_time_ms: int = 0


@command(CATALOGUE, 340, since=7)
class SetQuota(Struct, frozen=True):
    """Change some quotas of a user or namespace (see cluster/catalogue/quotas.py)."""

    kind: str
    name: str
    limits: Mapping[str, int | None]
    """None removes a quota."""
    log_time_ms: int = 0


Definition = (
    CreateVirtualHost
    | PutVirtualHost
    | DeleteVirtualHost
    | DeclareExchange
    | DeleteExchange
    | Bind
    | Unbind
    | ConfigureFanout
    | PutUser
    | DeleteUser
    | SetPermissions
    | ClearPermissions
    | ReplacePermissions
    | SetOwnedItems
    | PutPolicy
    | PutPolicies
    | DeletePolicy
    | ChangeGroupConfigs
    | ClaimGroup
    | ReleaseGroups
    | SetQuota
)
