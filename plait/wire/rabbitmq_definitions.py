"""The format of `rabbitmqctl export_definitions` and of the management UI's export."""

from __future__ import annotations

import json
import re
from typing import Any, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType, field

Table = dict[str, Any]
EXPORT_HINT = "create one with `rabbitmqctl export_definitions FILE`"
# The kinds ("components") of RabbitMQ's runtime parameters that Plait supports.
OPERATOR_POLICY = "operator_policy"
VHOST_LIMITS = "vhost-limits"
FILE_BYTES_MAX = 64 << 20
VALUES_MAX = 3_000_000
"""Maximum JSON values in a file, which bounds the memory that parsing takes. A queue has about eight."""


class InVhost(Struct, kw_only=True):
    """A definition that belongs to a virtual host."""

    vhost: str = ""
    """The export of a single virtual host has none, so `parse_definitions` fills it in."""


class VirtualHost(Struct):
    name: str
    description: str | None = None
    tags: list[str] | str | None = None
    default_queue_type: str | None = None
    defaultqueuetype: str | None = None  # another spelling of `default_queue_type`
    tracing: bool | None = None
    protected_from_deletion: bool | None = None
    metadata: Table | None = None

    def fields(self) -> Table:
        """Return the fields to store for this virtual host.

        As in RabbitMQ, an omitted field is reset, except for `tracing` and `protected_from_deletion`.
        """
        own = {name: value for name, value in msgspec.structs.asdict(self).items() if value is not None}
        given = (self.metadata or {}) | own  # a field may also be under `metadata`, but the top level wins
        tags = given.get("tags") or []
        if isinstance(tags, str):
            tags = [tag.strip() for tag in tags.split(",") if tag.strip()]
        queue_type = given.get("default_queue_type") or given.get("defaultqueuetype")
        fields: Table = {
            "state": "open",
            "description": given.get("description") or "",
            "tags": tags,
            "default_queue_type": "classic" if queue_type in (None, "", "undefined") else queue_type,
        }
        if self.tracing is not None:
            fields["tracing"] = self.tracing
        if given.get("protected_from_deletion"):
            fields["protected_from_deletion"] = True
        return fields


class User(Struct):
    name: str
    password: str | None = None
    """Only in files that were not exported but written for `load_definitions`."""
    password_hash: str | None = None
    hashing_algorithm: str | None = None
    tags: list[str] | str | UnsetType = UNSET
    limits: Any = None
    not_exported: list[str] = []
    """In Plait's own exports, the user's properties that RabbitMQ's format cannot express."""

    @property
    def tag_list(self) -> list[str]:
        if self.tags is UNSET:
            return []
        if isinstance(self.tags, str):
            return re.findall(r"[^,\s]+", self.tags)  # split at commas and whitespace
        return [tag for tag in self.tags if tag]


class Permission(InVhost):
    user: str
    configure: str = ""
    write: str = ""
    read: str = ""


class Resource(InVhost, kw_only=True):
    """A queue or an exchange."""

    name: str
    type: str | None = None
    durable: bool = True
    auto_delete: bool = False
    internal: bool = False
    plait_settings: dict[str, Any] | None = None
    """Set in Plait's exports for a queue or topic that AMQP did not declare."""
    arguments: Table = {}


class Binding(InVhost):
    source: str
    destination: str
    destination_type: Literal["queue", "exchange"]
    routing_key: str = ""
    arguments: Table = {}


class Policy(InVhost):
    pattern: str
    definition: Table
    name: str = ""
    apply_to: str = field(default="all", name="apply-to")
    priority: int = 0


class Parameter(InVhost):
    name: str
    component: str = "global"
    value: Any = None

    def as_policy(self) -> Policy:
        """Read an operator policy. Raises msgspec.ValidationError."""
        return msgspec.structs.replace(msgspec.convert(self.value, Policy), name=self.name, vhost=self.vhost)


class Definitions(Struct):
    vhosts: list[VirtualHost] = []
    users: list[User] = []
    permissions: list[Permission] = []
    topic_permissions: list[Table] = []
    exchanges: list[Resource] = []
    queues: list[Resource] = []
    bindings: list[Binding] = []
    policies: list[Policy] = []
    parameters: list[Parameter] = []
    global_parameters: list[Parameter] = []
    product_name: Any = None
    """The broker that exported the file."""

    def in_vhosts(self) -> list[InVhost]:
        return [*self.policies, *self.parameters, *self.exchanges, *self.queues, *self.bindings, *self.permissions]


_SECTIONS = set(Definitions.__struct_fields__) - {"product_name"}
_MAY_BE_NULL = ("arguments", "metadata", "vhost", "routing_key", "durable", "auto_delete", "internal")
"""Fields that get their default if they are null."""


def _estimate_values(data: bytes) -> int:
    """Count a JSON text's values without parsing it: each follows an opening bracket or a comma."""
    return data.count(b"{") + data.count(b"[") + data.count(b",")


def _remove_nulls(item: object) -> None:
    if not isinstance(item, dict):
        return
    for name in _MAY_BE_NULL:
        if name in item and item[name] in ([], None):  # Erlang's empty table is []
            del item[name]


def parse_definitions(data: bytes, default_vhost: str = "/") -> Definitions:
    """Parse an export in UTF-8, UTF-16 or UTF-32. Raises ValueError."""
    if len(data) > FILE_BYTES_MAX or _estimate_values(data) > VALUES_MAX:
        raise ValueError(f"it has over {FILE_BYTES_MAX >> 20} MiB or {VALUES_MAX:,} values; import it in parts")
    try:
        parsed = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"it is not valid JSON: {error}; {EXPORT_HINT}") from None
    if not isinstance(parsed, dict) or parsed.keys().isdisjoint(_SECTIONS):
        raise ValueError(f"it is not a RabbitMQ definitions export; {EXPORT_HINT}")
    for section in parsed.values():
        if isinstance(section, list):
            for item in section:
                _remove_nulls(item)
    try:
        definitions = msgspec.convert(
            {name: value for name, value in parsed.items() if value is not None}, Definitions, strict=False
        )
        msgspec.json.encode(definitions)  # which refuses text that is not valid Unicode
    except (msgspec.ValidationError, UnicodeError, RecursionError) as error:
        raise ValueError(f"it is not a valid definitions export: {error}") from None
    for definition in definitions.in_vhosts():
        definition.vhost = definition.vhost or default_vhost
    return definitions
