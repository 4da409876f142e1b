"""The admin client of one Kafka cluster, or of Plait's Kafka gateway."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterable, Mapping
from concurrent.futures import Future
from contextlib import closing
from typing import Any, NamedTuple, TypeVar

from confluent_kafka import KafkaError, KafkaException, TopicCollection
from confluent_kafka.admin import AdminClient

from plait.tools.mirror.context import Context
from plait.tools.mirror.endpoint import Endpoint
from plait.tools.mirror.kafka.group_client import GroupClient
from plait.tools.mirror.kafka.offset_reader import OffsetReader
from plait.tools.mirror.kafka.settings import connection_settings
from plait.tools.mirror.link import MirrorError
from plait.wire.addresses import join_address
from plait.wire.errors import Unavailable

K = TypeVar("K")

REQUEST_S = 15.0
OFFSETS_TOPIC = "__consumer_offsets"
PROBED_PARTITIONS = 200
"""Four times that topic's default number of partitions."""
_LOGIN_ERRORS = (KafkaError._AUTHENTICATION, KafkaError.SASL_AUTHENTICATION_FAILED, KafkaError._SSL)
_LASTING_WORDS = ("AUTH", "INVALID", "UNSUPPORTED", "POLICY", "TOO_LARGE", "NOT_IMPLEMENTED", "BAD_", "SSL")
"""An error whose name contains one of these is permanent: a retry does not help."""
_SILENT = logging.Logger("librdkafka", logging.CRITICAL + 1)


class Replicas(NamedTuple):
    total: int
    in_sync: int


class Topic(NamedTuple):
    identity: str
    """The IDs of the cluster and the topic, so it changes if the topic is recreated."""
    replicas: list[Replicas]
    """Of each partition."""

    @property
    def partitions(self) -> int:
        return len(self.replicas)


def is_lasting(error: KafkaError) -> bool:
    is_invalid_topic = error.code() == KafkaError.TOPIC_EXCEPTION  # librdkafka's name for INVALID_TOPIC_EXCEPTION
    return is_invalid_topic or any(word in error.name() for word in _LASTING_WORDS)


def results(futures: Mapping[K, Future[Any]], *ignored: int) -> dict[K, Any]:
    """Wait for the futures, and return their results by key. Leave out those with an `ignored` error code."""
    succeeded = {}
    for key, future in futures.items():
        try:
            succeeded[key] = future.result()
        except KafkaException as error:
            kafka_error = error.args[0]
            if kafka_error.code() not in ignored:
                raise
    return succeeded


class KafkaBroker:
    def __init__(self, endpoint: Endpoint, context: Context) -> None:
        self.notice = context.notice
        self._wants = context.wants
        self.url = endpoint.url
        self._endpoint = endpoint
        self._errors: list[KafkaError] = []
        # The job keeps the known addresses, so that they outlive this connection.
        self._addresses = context.job.discovered.setdefault(self.url, set())
        self._addresses.update(join_address(host, port) for host, port in endpoint.hosts)
        self.settings: dict[str, Any] = {
            **connection_settings(endpoint),
            "bootstrap.servers": ",".join(sorted(self._addresses)),
            "logger": _SILENT,
            "log_level": 0,
            "socket.keepalive.enable": True,
            "reconnect.backoff.max.ms": 1_000,
            "metadata.recovery.strategy": "none",  # librdkafka 2.16 can deadlock when it rebootstraps
            "allow.auto.create.topics": False,
        }
        self.admin = AdminClient(self.settings | {"error_cb": self._errors.append})
        self.cluster_id = self._connect()
        self.group_client = context.resources.enter_context(closing(GroupClient(self.settings)))
        self.offset_reader = context.resources.enter_context(closing(OffsetReader(self.settings)))

    def _connect(self) -> str:
        """Wait for the first response, and return the cluster's ID.

        librdkafka keeps retrying a refused login and gives the reason only to a callback, so this watches those
        errors.
        """
        described = self.admin.describe_cluster(request_timeout=REQUEST_S)
        while not described.done() and not any(error.code() in _LOGIN_ERRORS for error in self._errors):
            self.admin.poll(0.01)
        if described.done() and described.exception() is None:
            cluster = described.result()
            self._note_brokers(cluster.nodes)
            return str(cluster.cluster_id)
        causes = [error for error in self._errors if error.code() != KafkaError._ALL_BROKERS_DOWN]
        cause = "it did not answer; if it uses TLS, write kafkas:// or set security.protocol"
        if causes:
            cause = self._endpoint.without_secrets(causes[-1].str())
        # If the request is still pending, a login error has ended the loop, and a retry would not help.
        kind = Unavailable if described.done() else MirrorError
        raise kind(f"cannot connect to {self.url}: {cause}")

    def names(self) -> list[str]:
        # Discard the errors that the client has queued up. Only `_connect` needs them.
        self.admin.poll(0)
        self._errors.clear()
        metadata = self.admin.list_topics(timeout=REQUEST_S)
        self._note_brokers(metadata.brokers.values())
        for name, topic in metadata.topics.items():
            leaderless = [number for number, partition in topic.partitions.items() if partition.leader < 0]
            if leaderless and self._wants(name):
                self.notice(f"partition {min(leaderless)} of {name} has no leader at {self.url}")
        return list(metadata.topics)

    def has_all_coordinators(self) -> bool:
        """Return False if some groups have no coordinator. A list of groups silently leaves those out."""
        futures = self.admin.describe_topics(TopicCollection([OFFSETS_TOPIC]), request_timeout=REQUEST_S)
        try:
            described = results(futures, KafkaError.UNKNOWN_TOPIC_OR_PART)
        except KafkaException as error:
            if error.args[0].code() != KafkaError.TOPIC_AUTHORIZATION_FAILED:
                raise
            return self._reaches_all_coordinators()
        leaders = [partition.leader for topic in described.values() for partition in topic.partitions]
        return all(leader is not None and leader.id >= 0 for leader in leaders)

    def _reaches_all_coordinators(self) -> bool:
        """Ask for groups whose names have consecutive hashes, which Kafka puts in consecutive partitions."""
        if not self.group_client.can_log_in:
            return False
        try:
            self.group_client.read([f"plait-mirror-{chr(0x100 + number)}" for number in range(PROBED_PARTITIONS)])
        except Unavailable:
            return False
        return True

    def _note_brokers(self, brokers: Iterable[Any]) -> None:
        """Add the cluster's brokers to those that the next connection tries, since the URL's may be down."""
        self._addresses.update(join_address(broker.host, broker.port) for broker in brokers)
        self.settings["bootstrap.servers"] = ",".join(sorted(self._addresses))

    def describe(self, names: Collection[str]) -> dict[str, Topic]:
        """Return the topics by name, without those that do not exist."""
        if not names:
            return {}
        futures = self.admin.describe_topics(TopicCollection(list(names)), request_timeout=REQUEST_S)
        described = results(futures, KafkaError.UNKNOWN_TOPIC_OR_PART)
        return {
            name: Topic(
                f"{self.cluster_id}/{topic.topic_id}",
                [Replicas(len(each.replicas), len(each.isr)) for each in topic.partitions],
            )
            for name, topic in described.items()
        }

    def may_describe(self, names: Collection[str]) -> bool:
        """Return whether the user would see topics with these names."""
        topics = TopicCollection(list(names))
        futures = self.admin.describe_topics(topics, request_timeout=REQUEST_S) if names else {}
        errors = [future.exception() for future in futures.values()]
        codes = [error.args[0].code() for error in errors if isinstance(error, KafkaException)]
        return KafkaError.TOPIC_AUTHORIZATION_FAILED not in codes

    def wait_for(self, name: str, partitions: int) -> Topic:
        """Wait until a topic has this many partitions. Kafka's brokers learn of a confirmed change a bit later."""
        deadline_s = time.monotonic() + REQUEST_S
        while time.monotonic() < deadline_s:
            topic = self.describe([name]).get(name)
            if topic is not None and topic.partitions >= partitions:
                return topic
            time.sleep(0.05)
        raise Unavailable(f"{name} has not appeared at {self.url}")
