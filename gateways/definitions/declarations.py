"""Translates between a queue's or topic's settings and its item in a file, which may use a protocol's terms."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

import msgspec

from cluster.exchanges.virtual_hosts import VirtualHost
from cluster.model import kafka_configs
from cluster.model.rules import CREATED_BY_REDIS, KEEPS_UNMOVED
from cluster.model.topic_settings import (
    SUBSCRIPTION_ONLY,
    QueueSettings,
    TopicSettings,
    check_applicable,
    settings_from,
    settings_to_mapping,
)
from gateways.definitions.schema import Table, convert, with_units
from gateways.kafka.errors import KafkaError
from gateways.kafka.topic_configs import CONFIGS, TopicConfigs
from gateways.redis.keys import STREAM_SETTINGS
from gateways.sqs import queue as sqs
from gateways.sqs.errors import AwsError
from gateways.sqs.queue_attributes import RETENTION_S_DEFAULT, SETTABLE, Attributes, checked_values
from gateways.sqs.queue_tags import tags_of, with_tags
from gateways.sqs.redrive_policy import REDRIVE_POLICY
from plait.wire.errors import BadRequest, PlaitError, SettingInvalid
from plait.wire.queue_arguments import (
    DECLARED_IN,
    Declaration,
    declared_arguments,
    given_arguments,
    parse_declaration,
)

PROTOCOLS = {"queue": ("amqp", "sqs"), "topic": ("amqp", "kafka", "redis")}
_DEFAULTS = {"queue": settings_to_mapping(QueueSettings()), "topic": settings_to_mapping(TopicSettings())}
_KEPT = "partitions", "replicas", "paused"
"""Settings that keep their value if the file leaves them out."""
_RECORDED = DECLARED_IN, sqs.ATTRIBUTE_PREFIX + sqs.MODIFIED, sqs.ATTRIBUTE_PREFIX + REDRIVE_POLICY
"""Attributes that record a client's request. A file neither has nor removes them."""


class Declarations:
    def __init__(self, kind: str, name: str, host: VirtualHost, record_limit_bytes: int) -> None:
        self._kind, self._name, self._host, self._record_limit_bytes = kind, name, host, record_limit_bytes

    def settings(self, body: Table, old: Table) -> Table:
        """Return all settings. Raises PlaitError, KafkaError or AwsError."""
        kind, had = self._kind, old.get("attributes") or {}
        own = with_units({name: value for name, value in body.items() if name not in PROTOCOLS[kind]})
        if other := own.keys() & {
            *PROTOCOLS["queue"],
            *PROTOCOLS["topic"],
            "exclusive",
            "subscriptions",
            "paused",
        }:
            raise BadRequest(f"a {kind} in a file cannot have {min(other)}")
        check_applicable(kind, own)
        declared = self._declared(body | own, had.get("amqp.x-queue-type"))
        attributes = declared["attributes"] | convert(own.get("attributes"), Table)
        attributes |= {name: had[name] for name in _RECORDED if name in had}
        if attributes.get(kafka_configs.CREATED) and had.get(kafka_configs.CREATED):
            attributes[kafka_configs.CREATED] = had[kafka_configs.CREATED]
        if "sqs" in body and KEEPS_UNMOVED in had:
            attributes[KEEPS_UNMOVED] = had[KEEPS_UNMOVED]
        given = declared | {name: old[name] for name in _KEPT if name in old} | own | {"attributes": attributes}
        if body.get("redis") and given["partitions"] != 1:
            raise BadRequest("a Redis stream needs `partitions: 1`")
        return settings_to_mapping(settings_from(kind, given, self._record_limit_bytes))

    def refused_clients(self, old: Table, new: Table) -> str:
        """Return the clients that work with the old settings only, if there are any."""
        if CREATED_BY_REDIS in (old["attributes"] or {}) and new["partitions"] > old["partitions"] == 1:
            return "Redis clients"
        if arguments := given_arguments(old["attributes"]) or (declared_arguments(new) and {"durable": True}):
            try:
                self._amqp(arguments, old.get("auto_delete", False), None).check_equivalent(self._kind, new)
            except SettingInvalid:
                return "the AMQP clients that declare it as it is now"
        return ""

    def body(self, settings: Table) -> Table:
        """Return the shortest item that gives these settings, also after a change."""
        attributes = {key: value for key, value in (settings["attributes"] or {}).items() if key not in _RECORDED}
        if any(key.startswith(kafka_configs.ATTRIBUTE_PREFIX) for key in attributes):
            attributes[kafka_configs.CREATED] = kafka_configs.created_by_kafka(attributes)
        body, implied = {}, _DEFAULTS[self._kind] | {"attributes": {}}
        with suppress(PlaitError, KafkaError, AwsError):  # native clients can store any attribute
            found = self._protocols(attributes) if attributes else {}
            if (declared := self._declared(settings | found, None))["attributes"].keys() <= attributes.keys():
                body, implied = found, implied | declared | {"auto_delete": False}
        implied["partitions"] = None
        hidden = "attributes", "paused", *(SUBSCRIPTION_ONLY if self._kind == "topic" else ())
        body |= {name: value for name, value in settings.items() if name not in hidden and value != implied[name]}
        rest = {key: value for key, value in attributes.items() if implied["attributes"].get(key) != value}
        return body | ({"attributes": rest} if rest else {})

    def _declared(self, body: Table, queue_type: str | None) -> Table:
        """Return the settings that each protocol's client would get."""
        parts: list[Table] = []
        if "amqp" in body:
            arguments = convert(body["amqp"], Table)
            parts.append(self._amqp(arguments, body.get("auto_delete") is True, queue_type).settings())
        if "sqs" in body:
            parts.append(self._sqs(convert(body["sqs"], Table), bool(body.get("dead_letter"))))
        if "kafka" in body:
            parts.append(TopicConfigs(None, self._record_limit_bytes).to_settings(as_texts(body["kafka"])))
            parts.append({"attributes": {kafka_configs.CREATED: True}})
        if convert(body.get("redis", False), bool):
            parts.insert(0, STREAM_SETTINGS)
        attributes = {key: value for each in parts for key, value in each.get("attributes", {}).items()}
        return {name: value for each in parts for name, value in each.items()} | {"attributes": attributes}

    def _amqp(self, given: Table, auto_delete: bool, queue_type: str | None) -> Declaration:
        declaration = parse_declaration(
            self._name,
            self._host.vhost,
            {name: value for name, value in given.items() if name != "durable"},
            durable=convert(given.get("durable", True), bool),
            auto_delete=auto_delete,
            default_type="stream" if self._kind == "topic" else queue_type or self._host.default_queue_type,
        )
        if declaration.kind != self._kind:
            raise BadRequest(f"with this x-queue-type, it belongs under {declaration.kind}s")
        return declaration

    def _sqs(self, given: Table, has_dead_letter: bool) -> Table:
        if REDRIVE_POLICY in given:
            raise BadRequest(f"in place of {REDRIVE_POLICY}, give the queue dead_letter and max_deliveries")
        queue = sqs.SqsQueue(self._name, 0, 1, QueueSettings(), 0)
        queue = replace(queue, settings=QueueSettings(**with_tags(queue, as_texts(given.get("tags")))))
        values = checked_values(queue, {name: text for name, text in as_texts(given).items() if name != "tags"})
        redrive = {"dead_letter": None} if has_dead_letter else {}
        return {"max_age_ms": RETENTION_S_DEFAULT * 1_000} | Attributes(values, redrive).settings(queue)

    def _protocols(self, attributes: Table) -> Table:
        found: Table = {}
        if "durable" in (arguments := given_arguments(attributes)):
            found["amqp"] = {key: value for key, value in arguments.items() if (key, value) != ("durable", True)}
        if stored := _under(attributes, sqs.ATTRIBUTE_PREFIX):
            tags = tags_of(sqs.SqsQueue(self._name, 0, 1, QueueSettings(attributes=attributes), 0))
            found["sqs"] = {key: stored[key] for key in stored if key in SETTABLE} | (
                {"tags": tags} if tags else {}
            )
        if stored := _under(attributes, kafka_configs.ATTRIBUTE_PREFIX):
            found["kafka"] = {key: text for key, text in stored.items() if key in CONFIGS}
        if CREATED_BY_REDIS in attributes:
            found["redis"] = True
        return {name: each for name, each in found.items() if name in PROTOCOLS[self._kind]}


def as_texts(values: object) -> dict[str, str]:
    """Kafka and AWS take all values as text, and documents as JSON."""
    return {
        name: value if isinstance(value, str) else msgspec.json.encode(value, order="sorted").decode()
        for name, value in convert(values, Table).items()
    }


def _under(attributes: Mapping[str, Any], prefix: str) -> Table:
    return {key.removeprefix(prefix): value for key, value in attributes.items() if key.startswith(prefix)}
