"""The entries of a backup's definitions and offsets, as CBOR maps with a `type`.

They are part of the backup format (plait/tools/backup/README.md), so a new field needs a default. They refer to
each other by name, because ids differ between clusters.

The field `host` is a virtual host, and keeps that name because it is stored.
A *string* is a Redis string key.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import cbor2
import msgspec

from plait.wire.errors import BadRequest


class _Entry(msgspec.Struct, forbid_unknown_fields=True):
    @property
    def type(self) -> str:
        return str(self.__struct_config__.tag)

    @property
    def label(self) -> str:
        """Names the entry in text for the operator, without its secrets."""
        match self:
            case BindingEntry():
                return f"binding from {self.source!r} to {self.destination!r}"
            case PermissionEntry():
                return f"permission of {self.user!r} in {self.host!r}"
            case AccessKeyEntry():
                return f"access key {self.key_id!r}"
        name = getattr(self, "name", None)
        return self.type if name is None else f"{self.type} {name!r}"


class AuthenticationEntry(_Entry, tag="authentication"):
    """Records that the cluster required logins. Restoring it changes nothing."""


class SettingEntry(_Entry, tag="setting"):
    name: str
    value: int | None


class NamespaceEntry(_Entry, tag="namespace"):
    name: str
    host: str
    fields: dict[str, Any] | msgspec.UnsetType = msgspec.UNSET
    """The virtual host's remaining fields, by their names in the catalogue's `VirtualHost`."""


class UserEntry(_Entry, tag="user", omit_defaults=True):
    name: str
    password_hash: str
    tags: list[str]
    namespace: str = ""
    """The namespace of the user's Kafka, SQS and Redis clients."""
    password_sha512: str = ""
    """A second hash, for Kafka clients that log in with SCRAM-SHA-512."""
    is_paired: bool | msgspec.UnsetType = msgspec.UNSET
    """Whether both hashes were set together. Written only if true, because Plait 0.3 refuses the field."""


class PermissionEntry(_Entry, tag="permission", omit_defaults=True):
    """A user's permissions in a virtual host, as name patterns for each right. `acls` has its Kafka ACLs."""

    user: str
    host: str
    configure: str
    write: str
    read: str
    view: str = ""
    group: str = ""
    create: str = ""
    acls: str = ""


class AccessKeyEntry(_Entry, tag="access_key"):
    user: str
    key_id: str
    secret: str
    created_ms: int


class IssuerEntry(_Entry, tag="issuer"):
    name: str
    fields: dict[str, Any]


class TopicEntry(_Entry, tag="topic"):
    name: str
    settings: dict[str, Any]
    id: int
    """The id in the source cluster. It distinguishes topics that had the same name at different times."""
    owner: str | msgspec.UnsetType = msgspec.UNSET
    """The user whose quotas it counts against."""


class QueueEntry(TopicEntry, tag="queue"):
    policy_dead_letter: dict[str, str | None] | msgspec.UnsetType = msgspec.UNSET
    """Only backups of 0.5.0 and older have it. A restore ignores it."""


class PolicyEntry(_Entry, tag="policy"):
    host: str
    name: str
    pattern: str
    apply_to: str
    priority: int
    definition: dict[str, Any]
    operator: bool  # whether it is an operator policy, as in RabbitMQ


class QuotaEntry(_Entry, tag="quota"):
    kind: str  # "user" or "namespace"
    name: str
    limits: dict[str, int]


class SubscriptionEntry(_Entry, tag="subscription"):
    topic: str
    name: str
    settings: dict[str, Any]


class GroupConfigsEntry(_Entry, tag="group_configs"):
    """The configs of a Kafka group."""

    name: str
    values: dict[str, str]


class ExchangeEntry(_Entry, tag="exchange"):
    host: str
    name: str
    kind: str
    durable: bool
    auto_delete: bool
    internal: bool
    arguments: dict[str, Any]
    attributes: dict[str, str]


class BindingEntry(_Entry, tag="binding"):
    host: str
    source: str
    to: str  # the kind of the destination: "queue" or "exchange"
    destination: str
    routing_key: str
    arguments: dict[str, Any]
    attributes: dict[str, str]


class GroupOwnerEntry(_Entry, tag="group_owner"):
    """The user to whom a group or subscription belongs, on one topic or, if `topic` is "", on all."""

    name: str
    topic: str
    user: str


class OwnerEntry(_Entry, tag="owner"):
    """The items, such as queues, that `plait apply` has applied from a definitions file with the owner `name`."""

    name: str
    items: bytes


class StringEntry(_Entry, tag="string"):
    name: str
    value: bytes
    deadline_ms: int | None


class StringsEntry(_Entry, tag="strings"):
    """Several strings in one request of a restore. Backups do not contain it."""

    entries: list[StringEntry]


class DeadlineEntry(_Entry, tag="deadline"):
    """When a topic expires as a Redis key."""

    topic: str
    deadline_ms: int


class OffsetsEntry(_Entry, tag="offsets"):
    """One group's committed offsets in one topic."""

    group: str
    topic: str
    offsets: list[tuple[int, int, int, str]]
    """(partition, offset, Kafka leader epoch, Kafka metadata)."""
    native: bool
    """Whether a native client has committed for the group, so that its offsets never expire."""
    kafka: bool  # whether a Kafka client has committed for the group


Entry = (
    AuthenticationEntry
    | SettingEntry
    | NamespaceEntry
    | UserEntry
    | PermissionEntry
    | AccessKeyEntry
    | IssuerEntry
    | PolicyEntry
    | QuotaEntry
    | TopicEntry
    | QueueEntry
    | SubscriptionEntry
    | GroupConfigsEntry
    | GroupOwnerEntry
    | ExchangeEntry
    | BindingEntry
    | OwnerEntry
    | StringEntry
    | StringsEntry
    | DeadlineEntry
    | OffsetsEntry
)


def topics_of(entries: Iterable[Entry]) -> dict[str, TopicEntry]:
    """Return the queues and topics by name."""
    return {entry.name: entry for entry in entries if isinstance(entry, TopicEntry)}


def encode_entry(entry: Entry) -> bytes:
    return cbor2.dumps(_to_map(entry))


def _to_map(entry: Entry) -> dict[str, Any]:
    fields = {name: value for name, value in msgspec.structs.asdict(entry).items() if value is not msgspec.UNSET}
    if isinstance(entry, StringsEntry):
        fields["entries"] = [_to_map(string) for string in entry.entries]
    return {"type": entry.type, **fields}


class _Envelope(msgspec.Struct):
    """Wraps an entry for speed: msgspec analyses a struct's type once, but a bare union on every call."""

    entry: Entry


def to_entry(item: object) -> Entry:
    """Convert a decoded CBOR item. Raises msgspec.ValidationError."""
    return msgspec.convert({"entry": item}, _Envelope).entry


def decode_entry(payload: bytes) -> Entry:
    """Raises BadRequest."""
    try:
        entry = to_entry(cbor2.loads(payload))
    except (cbor2.CBORError, ValueError, msgspec.ValidationError) as error:
        raise BadRequest(f"the backup has an invalid entry: {error}; restore it with the version that made it")
    return entry
