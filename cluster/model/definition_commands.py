"""Commands about what other protocols' clients define, and about settings of the whole cluster.

Part of the catalogue's commands (cluster/model/commands.py): the same log, the same encoding. No node is sent one of
them before all nodes know them (cluster/model/features.py).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True)
class CreateVirtualHost:
    """A world of exchanges and rights, whose queues have this namespace."""

    name: str
    namespace: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class DeleteVirtualHost:
    """It is to go with its exchanges, bindings and permissions; it must have no queues any more."""

    name: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class DeclareExchange:
    """There is to be an exchange like this; the same again is fine."""

    host: str
    name: str
    type: str
    durable: bool
    auto_delete: bool
    """It goes when the last binding from it goes."""
    internal: bool
    """No client may publish to it."""
    arguments: Mapping[str, Any] = field(hash=False)
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class DeleteExchange:
    """It is to go with its bindings."""

    host: str
    name: str
    if_unused: bool
    """Only if nothing is bound to it."""
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Bind:
    """What comes to an exchange is to go on to a queue, a topic, or another exchange."""

    host: str
    source: str
    to: str
    """"queue" or "exchange"."""
    destination: str
    """A queue or topic by the cluster's name for it, its namespace included; an exchange of the same host."""
    routing_key: str
    arguments: Mapping[str, Any] = field(hash=False)
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class Unbind:
    """The same binding is to go."""

    host: str
    source: str
    to: str
    destination: str
    routing_key: str
    arguments: Mapping[str, Any] = field(hash=False)
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class PutUser:
    """There is to be such a user."""

    name: str
    password: str = field(repr=False)
    """As cluster/auth/passwords.py has hashed it, with a salt that was drawn outside; "": none lets the user in."""
    keep_password: bool
    """Have the password that the user has already."""
    tags: list[str] = field(hash=False)
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class DeleteUser:
    """The user is to go, and what it was permitted."""

    name: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class SetPermissions:
    """What a user may do in a virtual host: regular expressions for the names of what it may be done to."""

    host: str
    user: str
    configure: str
    write: str
    read: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class ClearPermissions:
    """A user may do nothing more in a virtual host."""

    host: str
    user: str
    stamp_ms: int


@dataclass(frozen=True, slots=True)
class ChangeClusterSettings:
    """Settings of the whole cluster are to have these values, or their defaults again."""

    values: Mapping[str, Any] = field(hash=False)
    reset: list[str] = field(hash=False)
    stamp_ms: int


Definition = (
    CreateVirtualHost
    | DeleteVirtualHost
    | DeclareExchange
    | DeleteExchange
    | Bind
    | Unbind
    | PutUser
    | DeleteUser
    | SetPermissions
    | ClearPermissions
)
"""What cluster/catalogue/definitions.py carries out."""
NUMBERS: dict[type[Any], int] = {
    CreateVirtualHost: 13,
    DeleteVirtualHost: 14,
    DeclareExchange: 15,
    DeleteExchange: 16,
    Bind: 17,
    Unbind: 18,
    PutUser: 19,
    DeleteUser: 20,
    SetPermissions: 21,
    ClearPermissions: 22,
    ChangeClusterSettings: 23,
}
FIELD_TYPES: dict[type[Any], tuple[type, ...]] = {
    CreateVirtualHost: (str, str, int),
    DeleteVirtualHost: (str, int),
    DeclareExchange: (str, str, str, bool, bool, bool, dict, int),
    DeleteExchange: (str, str, bool, int),
    Bind: (str, str, str, str, str, dict, int),
    Unbind: (str, str, str, str, str, dict, int),
    PutUser: (str, str, bool, list, int),
    DeleteUser: (str, int),
    SetPermissions: (str, str, str, str, str, int),
    ClearPermissions: (str, str, int),
    ChangeClusterSettings: (dict, list, int),
}
