"""The format of `rabbitmqctl export_definitions` and of the management UI's export."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any, Literal

import msgspec
from msgspec import Struct, field

Table = dict[str, Any]
EXPORT_HINT = "create one with `rabbitmqctl export_definitions FILE`"
_DROPPED_KEYS = ("ha-", "federation-", "shards-per-node", "routing-key")
_NO_EFFECT = {"queue-version": 2}
_INFORMATIONAL_PARAMETERS = (
    "cluster_name",
    "internal_cluster_id",
    "cluster_tags",
    "imported_definition_hash_value",
)
_SEARCH = "re:.*(?:{}).*"
NO_NAME = "re:^$"
"""A pattern that makes its user a member of a namespace without a right on any name."""


class InHost(Struct, kw_only=True):
    vhost: str | None = None
    """None in the export of a single virtual host."""


class VirtualHost(Struct):
    name: str
    default_queue_type: str | None = None
    metadata: Table | None = None
    limits: Any = None

    @property
    def queue_type(self) -> str | None:
        """The default queue type, unless it is the classic one."""
        found = self.default_queue_type or (self.metadata or {}).get("default_queue_type")
        return found if found in ("quorum", "stream") else None


class User(Struct):
    name: str
    password: str | None = None
    """Only in files that were not exported but written for `load_definitions`."""
    password_hash: str | None = None
    hashing_algorithm: str | None = None
    tags: list[str] | str = []
    limits: Any = None

    @property
    def tag_list(self) -> list[str]:
        return re.findall(r"[^,\s]+", self.tags) if isinstance(self.tags, str) else list(filter(None, self.tags))


class Permission(InHost):
    user: str
    configure: str = ""
    write: str = ""
    read: str = ""

    def patterns(self) -> dict[str, list[str]]:
        """Return Plait's patterns by right. Monitoring users often have a permission that matches nothing."""
        found = {right: _patterns(getattr(self, right)) for right in ("read", "write", "configure")}
        return found if any(found.values()) else found | {"configure": [NO_NAME]}


class Resource(InHost, kw_only=True):
    name: str
    type: str | None = None
    durable: bool = True
    auto_delete: bool = False
    internal: bool = False
    arguments: Table = {}


class Binding(InHost):
    source: str
    destination: str
    destination_type: Literal["queue", "exchange"]
    routing_key: str = ""
    arguments: Table = {}


class Policy(InHost):
    pattern: str
    definition: Table
    name: str = ""
    apply_to: str = field(default="all", name="apply-to")
    priority: int = 0

    def supported(self) -> Table:
        """Return the definition without the keys of mirroring and plugins, so that the others apply."""
        kept = {key: value for key, value in self.definition.items() if not key.startswith(_DROPPED_KEYS)}
        return kept or _NO_EFFECT  # it still hides the policies with a lower priority


class Parameter(InHost):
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

    def unsupported(self, default_host: str) -> Iterator[tuple[str, str | None, str, str]]:
        """Yield the kind, virtual host, name and reason of each thing that an import leaves out."""
        for policy in self.policies:
            if dropped := [key for key in policy.definition if key.startswith(_DROPPED_KEYS)]:
                reason = f"these keys have no equivalent: {', '.join(dropped)}"
                yield "policy", policy.vhost or default_host, policy.name, reason
        for host in self.vhosts:
            if host.queue_type:
                reason = f"its default queue type is not kept; clients must declare x-queue-type={host.queue_type}"
                yield "vhost", None, host.name, reason
            if host.limits:
                yield "vhost", None, host.name, "connection and queue limits per vhost are not supported"
        for each in self.topic_permissions:
            reason = f"the routing keys on exchange {each.get('exchange')} are not restricted"
            yield "topic permission", each.get("vhost"), str(each.get("user")), reason
        for parameter in (*self.parameters, *self.global_parameters):
            if parameter.component != "operator_policy" and parameter.name not in _INFORMATIONAL_PARAMETERS:
                yield (
                    "parameter",
                    parameter.vhost,
                    parameter.name,
                    f"{parameter.component} parameters are not supported",
                )


def _patterns(expression: str) -> list[str]:
    """RabbitMQ searches a name for the expression, whereas Plait's patterns match the whole name."""
    if expression in ("", "^$"):
        return []
    return ["*"] if expression in (".*", "^.*", "^.*$") else [_SEARCH.format(expression)]


def parse_definitions(data: bytes) -> Definitions:
    """Parse an export in UTF-8, UTF-16 or UTF-32. Raises ValueError."""
    try:
        parsed = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"it is not valid JSON: {error}; {EXPORT_HINT}") from None
    if not isinstance(parsed, dict) or parsed.keys().isdisjoint(Definitions.__struct_fields__):
        raise ValueError(f"it is not a RabbitMQ definitions export; {EXPORT_HINT}")
    for section in parsed.values():
        for item in section if isinstance(section, list) else ():
            if isinstance(item, dict) and item.get("arguments", {}) in ([], None):  # Erlang's empty table is []
                item["arguments"] = {}
    try:
        found = msgspec.convert({name: value for name, value in parsed.items() if value is not None}, Definitions)
    except (msgspec.ValidationError, UnicodeError) as error:
        raise ValueError(f"it is not a valid definitions export: {error}") from None
    # An export may list RabbitMQ's own exchanges, such as amq.rabbitmq.log, which no client can declare.
    found.exchanges = [each for each in found.exchanges if not each.name.startswith("amq.rabbitmq.")]
    return found
