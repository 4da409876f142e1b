"""Translates between a queue's or topic's settings and its item in a file, which may use a protocol's terms.

An item's *body* has Plait's own settings, and may have a section per protocol, as in
`amqp: {x-max-length: 10}`. Such a section gives the settings that the same declaration by a client would. The
gateways record a declaration in the `attributes` setting, from which an export rebuilds the section.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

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
from gateways.definitions.schema import Table, as_texts, convert
from gateways.definitions.values import unquoted, with_units
from gateways.kafka.errors import KafkaError
from gateways.kafka.topic_configs import CONFIGS, TopicConfigs
from gateways.redis.keys import STREAM_SETTINGS
from gateways.sqs import queue as sqs
from gateways.sqs.errors import AwsError
from gateways.sqs.queue_attributes import RETENTION_S_DEFAULT, SETTABLE, Attributes, checked_values
from gateways.sqs.queue_tags import tags_of, with_tags
from gateways.sqs.redrive_policy import REDRIVE_POLICY
from plait.wire.errors import BadRequest, PlaitError
from plait.wire.queue_arguments import DECLARED_IN, Declaration, given_arguments, parse_declaration
from plait.wire.worker_settings import declared_by_worker, without_worker_attributes, worker_attributes

PROTOCOLS = {"queue": ("amqp", "sqs"), "topic": ("amqp", "kafka", "redis")}
_DEFAULTS = {"queue": settings_to_mapping(QueueSettings()), "topic": settings_to_mapping(TopicSettings())}
_FORBIDDEN_IN_BODY = {*PROTOCOLS["queue"], *PROTOCOLS["topic"], "exclusive", "subscriptions", "paused"}
"""Keys that are refused among a body's own settings. This catches the other kind's sections, such as a queue's
`kafka`.
"""
_KEPT = "partitions", "replicas", "paused"
"""Settings that keep their current value unless the file gives one. It can never give `paused`."""
_REQUEST_ATTRIBUTES = DECLARED_IN, sqs.ATTRIBUTE_PREFIX + sqs.MODIFIED, sqs.ATTRIBUTE_PREFIX + REDRIVE_POLICY
"""Attributes that record a client's request. A file neither has nor removes them."""


class Declarations:
    """The translations for one queue or topic."""

    def __init__(self, kind: str, name: str, vhost: VirtualHost, record_limit_bytes: int) -> None:
        self._kind = kind
        self._name = name
        self._vhost = vhost
        self._record_limit_bytes = record_limit_bytes

    def settings(self, body: Table, old: Table) -> Table:
        """Return all settings that an item's body gives. Raises PlaitError, KafkaError or AwsError.

        `old` has the current settings, and is empty for a new item.
        """
        own = self._own_settings(body)
        old_attributes = old.get("attributes") or {}
        # The sections come from `body`. `own` adds the parsed values of the settings that `_declared` reads.
        declared = self._declared(body | own, queue_type=old_attributes.get("amqp.x-queue-type"))

        attributes = declared["attributes"] | convert(own.get("attributes"), Table)
        # These attributes keep their current values, so that applying an export changes nothing.
        inherited = list(_REQUEST_ATTRIBUTES)
        if attributes.get(kafka_configs.CREATED) and old_attributes.get(kafka_configs.CREATED):
            inherited.append(kafka_configs.CREATED)  # the id of the Kafka request that created the topic
        if "sqs" in body:
            inherited.append(KEEPS_UNMOVED)  # marks a queue that has had an SQS RedrivePolicy
        attributes |= {name: old_attributes[name] for name in inherited if name in old_attributes}
        attributes |= worker_attributes(old_attributes)

        kept = {name: old[name] for name in _KEPT if name in old}
        given = _from_worker(old, declared | own) | declared | kept | own | {"attributes": attributes}
        if _is_stream(body) and given["partitions"] != 1:
            raise BadRequest("a Redis stream needs `partitions: 1`")
        return settings_to_mapping(settings_from(self._kind, given, self._record_limit_bytes))

    def body(self, settings: Table) -> Table:
        """Return the shortest body that gives these settings, whether it creates the item or changes it.

        First rebuild the protocols' sections from the attributes. Then list each setting and attribute that
        differs from what those sections and the defaults imply.
        """
        attributes = {
            key: value
            for key, value in without_worker_attributes(settings["attributes"]).items()
            if key not in _REQUEST_ATTRIBUTES
        }
        kafka_attributes = _with_prefix_removed(attributes, kafka_configs.ATTRIBUTE_PREFIX)
        if kafka_attributes:
            # CREATED holds the id of the Kafka request that created the topic, or False if it was created in
            # another way. A file has only True or False.
            attributes[kafka_configs.CREATED] = kafka_configs.created_by_kafka(attributes)

        body = {}
        implied = _DEFAULTS[self._kind] | {"attributes": {}}  # what the body gives so far
        with suppress(PlaitError, KafkaError, AwsError):  # native clients can store any attribute
            protocols = self._protocols(attributes)
            # Work out what the sections would give. Of `settings`, this reads `auto_delete` and `dead_letter`.
            declared = self._declared(settings | protocols, queue_type=None)
            # Use the protocols' sections only if applying them would add no attribute.
            if declared["attributes"].keys() <= attributes.keys():
                body = protocols
                # No section implies `auto_delete`: `declared` has only copied it from `settings`. Reset it, so
                # that the loop below lists a true value.
                implied |= declared | {"auto_delete": False}
        implied["partitions"] = None  # always list it: an existing item would otherwise keep its own number

        hidden = ["attributes", "paused"]
        if self._kind == "topic":
            hidden += SUBSCRIPTION_ONLY
        from_worker = _from_worker(settings, {})
        for name, value in settings.items():
            if name not in hidden and (value != implied[name] or value != from_worker.get(name, value)):
                body[name] = value
        others = {key: value for key, value in attributes.items() if implied["attributes"].get(key) != value}
        if others:
            body["attributes"] = others
        return body

    def amqp(self, arguments: Table, auto_delete: bool, queue_type: str | None = None) -> Declaration:
        """Parse the `amqp` section as a queue.declare.

        `arguments` may include `durable`. Raises PlaitError.
        """
        default_type = queue_type or self._vhost.default_queue_type
        declaration = parse_declaration(
            self._name,
            self._vhost.amqp_name,
            {name: value for name, value in unquoted(arguments).items() if name != "durable"},
            durable=convert(arguments.get("durable", True), bool),
            auto_delete=auto_delete,
            default_type="stream" if self._kind == "topic" else default_type,
        )
        if declaration.kind != self._kind:
            raise BadRequest(f"with this x-queue-type, it belongs under {declaration.kind}s")
        return declaration

    def _own_settings(self, body: Table) -> Table:
        """Return the settings that a body gives in Plait's own terms."""
        own = with_units({name: value for name, value in body.items() if name not in PROTOCOLS[self._kind]})
        misplaced = own.keys() & _FORBIDDEN_IN_BODY
        if misplaced:
            raise BadRequest(f"a {self._kind} in a file cannot have {min(misplaced)}")
        check_applicable(self._kind, own)
        if own.get("replicas") is None:  # null counts as left out, because a number cannot be unset again
            own.pop("replicas", None)
        return own

    def _declared(self, body: Table, queue_type: str | None) -> Table:
        """Return the settings that the body's protocol sections give. A later protocol overrides an earlier.

        Besides the sections, this reads two of the body's own settings: `auto_delete` for AMQP, and `dead_letter`
        for SQS.
        """
        layers: list[Table] = []
        if _is_stream(body):
            layers.append(STREAM_SETTINGS)
        if "amqp" in body:
            auto_delete = body.get("auto_delete") is True
            layers.append(self.amqp(convert(body["amqp"], Table), auto_delete, queue_type).settings())
        if "sqs" in body:
            layers.append(self._sqs(convert(body["sqs"], Table), bool(body.get("dead_letter"))))
        if "kafka" in body:
            layers.append(TopicConfigs(None, self._record_limit_bytes).to_settings(as_texts(body["kafka"])))
            layers.append({"attributes": {kafka_configs.CREATED: True}})

        settings: Table = {}
        attributes: Table = {}
        for layer in layers:
            settings |= layer
            attributes |= layer.get("attributes", {})
        return settings | {"attributes": attributes}

    def _sqs(self, given: Table, has_dead_letter: bool) -> Table:
        if REDRIVE_POLICY in given:
            raise BadRequest(f"in place of {REDRIVE_POLICY}, give the queue dead_letter and max_deliveries")
        # Replay what SQS would do: start with a default queue, add the tags, and then set the attributes.
        tagged = with_tags(sqs_queue(self._name, QueueSettings()), as_texts(given.get("tags")))
        queue = sqs_queue(self._name, QueueSettings(**tagged))
        values = checked_values(queue, {name: text for name, text in as_texts(given).items() if name != "tags"})
        # A non-empty `redrive` makes `Attributes.settings` mark the queue as having a RedrivePolicy. The None is
        # only a placeholder, which `Declarations.settings` overrides with the body's own `dead_letter`.
        redrive = {"dead_letter": None} if has_dead_letter else {}
        return {"max_age_ms": RETENTION_S_DEFAULT * 1_000} | Attributes(values, redrive).settings(queue)

    def _protocols(self, attributes: Table) -> Table:
        """Return each protocol's declaration, as far as the attributes record it."""
        if not attributes:
            return {}
        protocols: Table = {}
        arguments = given_arguments(attributes)
        if "durable" in arguments:  # every AMQP declaration records it
            if arguments["durable"] is True:  # the default in a file
                del arguments["durable"]
            protocols["amqp"] = arguments
        sqs_attributes = _with_prefix_removed(attributes, sqs.ATTRIBUTE_PREFIX)
        if sqs_attributes:
            protocols["sqs"] = {name: text for name, text in sqs_attributes.items() if name in SETTABLE}
            tags = tags_of(sqs_queue(self._name, QueueSettings(attributes=attributes)))
            if tags:
                protocols["sqs"]["tags"] = tags
        configs = _with_prefix_removed(attributes, kafka_configs.ATTRIBUTE_PREFIX)
        if configs:
            protocols["kafka"] = {name: text for name, text in configs.items() if name in CONFIGS}
        if CREATED_BY_REDIS in attributes:
            protocols["redis"] = True
        return {name: declared for name, declared in protocols.items() if name in PROTOCOLS[self._kind]}


def sqs_queue(name: str, settings: QueueSettings) -> sqs.SqsQueue:
    return sqs.SqsQueue(name, id=0, partitions=1, settings=settings, created_ms=0)


def _from_worker(current: Table, given: Table) -> Table:
    """Return the settings that a worker's code gives a queue. A file that leaves them out does not reset them."""
    code = declared_by_worker(current.get("attributes"))
    if code is None:
        return {}
    settings = {name: value for name, value in code.items() if name in current and name not in _KEPT}
    settings = {name: value for name, value in settings.items() if not name.startswith("dead_letter")}
    if given.get("dead_letter") is None and given.get("dead_letter_exchange") is None:
        # The target stays as it is, because a worker always needs one, even if its code names none.
        settings |= {name: value for name, value in current.items() if name.startswith("dead_letter")}
    return settings


def _with_prefix_removed(attributes: Mapping[str, Any], prefix: str) -> Table:
    """Return only the attributes whose keys start with `prefix`, keyed by the rest."""
    return {key.removeprefix(prefix): value for key, value in attributes.items() if key.startswith(prefix)}


def _is_stream(body: Table) -> bool:
    return convert(unquoted(body).get("redis", False), bool)
