"""The value of the `plait_broker` fixture."""

from __future__ import annotations

import base64
import json
import warnings
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from plait.common.plural import plural
from plait.testing.controls import Controls
from plait.testing.process import BrokerProcess

if TYPE_CHECKING:
    import plait
    import plait.blocking


@dataclass(frozen=True)
class PublishedMessage:
    """A stored message. Each of its parts is text if it is UTF-8, and otherwise bytes."""

    body: str | bytes | None
    key: str | bytes | None
    headers: dict[str, Any]
    """Also an AMQP message's headers, an SQS message's attributes and a Redis entry's fields other than `data`."""
    properties: dict[str, Any]
    """What the protocol or the broker added, such as `amqp.message_id` and `plait.dead-letter.reason`."""
    partition: int
    offset: int
    timestamp_ms: int

    def json(self) -> Any:
        return json.loads(self.body or "null")


class PlaitBroker(Controls):
    """A broker with an empty namespace for one test.

    Test controls, such as `inject` and `published`, look for a queue or topic both in that namespace and in the
    default one.
    """

    def __init__(
        self,
        address: str,
        namespace: str,
        amqp: str = "",
        kafka: str = "",
        sqs: str = "",
        redis: str = "",
        *,
        process: BrokerProcess | None = None,
        seed: int = 0,
    ) -> None:
        """Without `process`, this describes a broker that runs elsewhere and has no controls."""
        super().__init__([process] if process else [], namespace, seed)
        self.address = address
        """The native protocol's address, as "host:port"."""
        self.namespace = namespace
        """This test's private namespace. Its topics and queues are deleted after the test."""
        self.amqp_url = f"amqp://guest:guest@{amqp}/{namespace}"
        """A URL for RabbitMQ clients, whose virtual host is the test's namespace."""
        self.rabbitmq_api_url = f"http://guest:guest@{process.rabbitmq_api_address}/api/" if process else ""
        self.http_url = f"http://{process.http_address}/" if process else ""
        """The console and the HTTP API."""
        self.used_namespaces = {namespace}
        """The namespaces to empty after the test. "" is the default namespace."""
        self._kafka_address = kafka
        self._sqs_address = sqs
        self._redis_address = redis

    @property
    def kafka_address(self) -> str:
        """The bootstrap address for Kafka clients. They use the default namespace, which is emptied afterwards."""
        self.used_namespaces.add("")
        return self._kafka_address

    @property
    def sqs_url(self) -> str:
        """The endpoint for SQS and SNS clients. They use the default namespace, which is emptied afterwards."""
        self.used_namespaces.add("")
        return f"http://{self._sqs_address}"

    @property
    def redis_url(self) -> str:
        """The URL for Redis clients. They use the default namespace, which is emptied afterwards."""
        self.used_namespaces.add("")
        return f"redis://{self._redis_address}"

    def connect(self, **options: Any) -> plait.connect:
        """Connect to the test's namespace, for use with `async with`. Takes the options of `plait.connect`."""
        import plait

        return plait.connect(self.address, **self._in_namespace(options))

    def connect_blocking(self, **options: Any) -> plait.blocking.connect:
        """Connect a blocking client to the test's namespace. Takes the options of `plait.connect`."""
        import plait.blocking

        return plait.blocking.connect(self.address, **self._in_namespace(options))

    def restart(self) -> None:
        """Crash the broker, and return when it is back on the same ports."""
        self._call("POST", "restart")
        self._control_node().wait_until_ready()

    def published(self, name: str) -> list[PublishedMessage]:
        """Return what this test has stored in a queue or topic, consumed or not. Raises NotFound."""
        journal = self._call("GET", "published", name)
        if journal["forgotten"]:  # the broker's record of publishes has a size limit, and drops the oldest
            warnings.warn(
                f"{name} has forgotten its first {plural(journal['forgotten'], 'message')}", stacklevel=2
            )
        return [_message(**fields) for fields in journal["messages"]]

    def _in_namespace(self, options: dict[str, Any]) -> dict[str, Any]:
        self.used_namespaces.add(options.setdefault("namespace", self.namespace))
        return options


def _message(body: Any, key: Any, headers: Any, properties: Any, **place: int) -> PublishedMessage:
    return PublishedMessage(
        body=_decode(body),
        key=_decode(key),
        headers={name: _decode(value) for name, value in headers.items()},
        properties={name: _decode(value) for name, value in properties.items()},
        **place,
    )


def _decode(value: str | dict[str, str] | None) -> str | bytes | None:
    return base64.b64decode(value["base64"]) if isinstance(value, dict) else value
