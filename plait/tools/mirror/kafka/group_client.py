"""Sends, with kafka-python, the requests, mostly about groups, that confluent-kafka 2.16 lacks or gets wrong.

That library lists only consumer groups, and cannot delete offsets. It also corrupts an offset's metadata string:
it reads past its end, and appends a NUL when writing it. And it crashes if a group's coordinator moves while it
reads the group's offsets.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kafka import KafkaAdminClient, OffsetAndMetadata, TopicPartition
from kafka.admin import OffsetSpec
from kafka.errors import BrokerResponseError, KafkaError

from plait.tools.mirror.logs.interface import Partition
from plait.wire.errors import Unavailable

TIMEOUT_MS = 15_000
RETRY_S = 0.2
_MECHANISMS = (None, "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
_NAMES = {
    "bootstrap.servers": "bootstrap_servers",
    "client.id": "client_id",
    "security.protocol": "security_protocol",
    "sasl.mechanism": "sasl_mechanism",
    "sasl.mechanisms": "sasl_mechanism",
    "sasl.username": "sasl_plain_username",
    "sasl.password": "sasl_plain_password",
    "ssl.ca.location": "ssl_cafile",
    "ssl.certificate.location": "ssl_certfile",
    "ssl.key.location": "ssl_keyfile",
    "ssl.key.password": "ssl_password",
}
"""kafka-python's name for each of librdkafka's settings."""
_HOST_CHECK = "ssl.endpoint.identification.algorithm"
_NO_LEADER_EPOCH = -1
_DEBUGGING_REPLICA = -2


class Commit(NamedTuple):
    offset: int
    metadata: str


class ListedGroup(NamedTuple):
    name: str
    kind: str
    """Its protocol type, such as "consumer", "streams", "share" or "connect"."""
    may_have_members: bool

    @property
    def is_consumer_group(self) -> bool:
        return self.kind in ("consumer", "")  # a group that only commits has no protocol type

    @property
    def has_offsets(self) -> bool:
        return self.kind != "share"


@dataclass
class Offsets:
    commits: dict[str, dict[Partition, Commit]] = field(default_factory=dict)
    error_codes: dict[str, int] = field(default_factory=dict)
    """Of the groups that the broker refuses for good."""


class _AdminClient(KafkaAdminClient):  # type: ignore[misc]  # the library has no types
    @staticmethod
    def _list_partition_offsets_request(*arguments: Any) -> Any:
        """Ask as a replica does. A consumer is told only the end of the replicated records."""
        request = KafkaAdminClient._list_partition_offsets_request(*arguments)
        request.replica_id = _DEBUGGING_REPLICA
        return request


class GroupClient:
    def __init__(self, settings: dict[str, Any]) -> None:
        self._settings = {_NAMES[name]: value for name, value in settings.items() if name in _NAMES}
        self._settings |= {"request_timeout_ms": TIMEOUT_MS, "bootstrap_timeout_ms": TIMEOUT_MS}
        self._settings["ssl_check_hostname"] = settings.get(_HOST_CHECK) != "none"
        untranslated = settings.keys() - {*_NAMES, _HOST_CHECK}
        has_other_tls = any("ssl." in name for name in untranslated)
        self.can_log_in = self._settings.get("sasl_mechanism") in _MECHANISMS and not has_other_tls
        """Whether kafka-python supports the given SASL mechanism and TLS settings."""
        self._client: Any = None

    @contextmanager
    def _connected(self, action: str) -> Iterator[Any]:
        try:
            self._client = self._client or _AdminClient(**self._settings)
            yield self._client
        except (KafkaError, OSError) as error:
            raise Unavailable(f"cannot {action}: {type(error).__name__}") from None

    def read(self, groups: list[str]) -> Offsets:
        """Read the groups' offsets. If a coordinator moves or is loading, wait for it."""
        deadline_s = time.monotonic() + TIMEOUT_MS / 1_000
        while True:
            try:
                with self._connected("read the groups' offsets") as client:
                    offsets = Offsets()
                    _read_into(offsets, client, groups)
                    return offsets
            except Unavailable:
                self.close()  # the client never forgets a coordinator
                if time.monotonic() > deadline_s:
                    raise
                time.sleep(RETRY_S)

    def write(self, group: str, commits: dict[Partition, Commit]) -> list[int]:
        """Commit a group's offsets. Return the error codes of the partitions that failed."""
        request = {
            TopicPartition(*partition): OffsetAndMetadata(*commit, _NO_LEADER_EPOCH)
            for partition, commit in commits.items()
        }
        with self._connected(f"copy the offsets of group {group}") as client:
            return [error.errno for error in client.alter_group_offsets(group, request).values() if error.errno]

    def list_groups(self) -> list[ListedGroup]:
        with self._connected("list the groups") as client:
            listed = client.list_groups()
        return [
            ListedGroup(group["group_id"], group["protocol_type"], group.get("group_state") != "Empty")
            for group in listed
        ]

    def delete(self, group: str, partitions: list[Partition]) -> bool:
        """Delete a group's offsets. Return False if the broker refuses, as it does while members read them."""
        with self._connected(f"delete the offsets of group {group}") as client:
            try:
                errors = client.delete_group_offsets(
                    group, [TopicPartition(*partition) for partition in partitions]
                )
            except BrokerResponseError:
                return False
        return not any(error.errno for error in errors.values())

    def log_ends(self, partitions: Collection[Partition]) -> dict[Partition, int] | None:
        """Return the ends of the leaders' logs, or None if the broker does not tell them."""
        request = {TopicPartition(*partition): OffsetSpec.LATEST for partition in partitions}
        with self._connected("read the ends of the logs") as client:
            try:
                listed = client.list_partition_offsets(request)
            except BrokerResponseError as error:
                if error.retriable:
                    raise
                return None
        return {Partition(*key): result.offset for key, result in listed.items()}

    def close(self) -> None:
        if self._client is not None:
            self._client.close()
            self._client = None


def _read_into(offsets: Offsets, client: Any, groups: list[str]) -> None:
    """One refused group fails a whole request, so this halves the request until it has found that group."""
    try:
        read = client.list_group_offsets(groups) if groups else {}
    except BrokerResponseError as error:
        if error.retriable:
            raise
        if len(groups) == 1:
            offsets.error_codes[groups[0]] = error.errno
            return
        middle = len(groups) // 2
        _read_into(offsets, client, groups[:middle])
        _read_into(offsets, client, groups[middle:])
        return
    for group, commits in read.items():
        offsets.commits[group] = {
            Partition(*key): Commit(commit.offset, commit.metadata or "") for key, commit in commits.items()
        }
