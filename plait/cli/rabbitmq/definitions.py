"""The format of `rabbitmqctl export_definitions` and of the management UI's export."""

from __future__ import annotations

import json
from typing import Any, Literal

import msgspec
from msgspec import Struct, field

Table = dict[str, Any]
EXPORT_HINT = "create one with `rabbitmqctl export_definitions FILE`"


class InHost(Struct, kw_only=True):
    vhost: str | None = None
    """None in the export of a single virtual host."""


class VirtualHost(Struct):
    name: str
    default_queue_type: str | None = None
    metadata: Table | None = None
    limits: Any = None


class User(Struct):
    name: str
    password: str | None = None
    """Only in files that were not exported but written for `load_definitions`."""
    password_hash: str | None = None
    hashing_algorithm: str | None = None
    tags: list[str] | str = []
    limits: Any = None


class Permission(InHost):
    user: str
    configure: str = ""
    write: str = ""
    read: str = ""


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


class Parameter(InHost):
    name: str
    component: str = "global"
    value: Any = None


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
