"""The value of the `plait_broker` fixture."""

from __future__ import annotations

import base64
import json
import warnings
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Any, Literal

import pytest

from plait.testing.process import BrokerProcess
from plait.wire.plural import plural

if TYPE_CHECKING:
    import plait
    import plait.blocking

Duration = timedelta | float
FaultKind = Literal["duplicate", "lose_confirmation", "refuse", "throttle", "disconnect"]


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


class PlaitBroker:
    """A broker with an empty namespace. A name in a control means that name there and in the default namespace."""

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
        self.address = address
        """The native protocol's address, as "host:port"."""
        self.namespace = namespace
        """This test's private namespace. Its topics and queues are deleted after the test."""
        self.amqp_url = f"amqp://guest:guest@{amqp}/{namespace}"
        """A URL for RabbitMQ clients, whose virtual host is the test's namespace."""
        self.rabbitmq_api_url = f"http://guest:guest@{process.rabbitmq_api_address}/api/" if process else ""
        self.http_url = f"http://{process.http_address}/" if process else ""
        """The console and the HTTP API."""
        self.seed = seed
        """Decides which messages and requests the faults hit."""
        self.used_namespaces = {namespace}
        self._kafka_address, self._sqs_address, self._redis_address = kafka, sqs, redis
        self._own_process = process

    @property
    def _process(self) -> BrokerProcess:
        if self._own_process is None:
            raise RuntimeError("only the broker of the plait_broker fixture has test controls")
        return self._own_process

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

    def advance_time(self, duration: Duration) -> datetime:
        """Move the broker's clock by a timedelta or seconds. Return its new time once the effects are done."""
        return datetime.fromtimestamp(self._call("POST", "time", ms=_ms(duration))["now_ms"] / 1_000, UTC)

    def inject(
        self,
        kind: FaultKind,
        name: str = "",
        *,
        rate: float = 1,
        times: int | None = None,
        delay_s: Duration = 0.5,
    ) -> None:
        """Make a fault hit a fraction `rate` of the messages of a queue or topic, or of all, until the test ends.

        `times` limits how often it does. `delay_s` is the pause of a throttle.
        """
        fault = {"kind": kind, "name": name, "rate": rate, "times": times, "delay_ms": _ms(delay_s)}
        self._call("POST", "faults", seed=self.seed, **fault)

    def clear_faults(self) -> None:
        self._call("DELETE", "faults")

    def disconnect(self) -> None:
        """Drop every client's connection now."""
        self._call("POST", "disconnect")

    def restart(self) -> None:
        """Crash the broker, and return when it is back on the same ports."""
        self._call("POST", "restart")
        self._process.wait_until_ready()

    def published(self, name: str) -> list[PublishedMessage]:
        """Return what this test has stored in a queue or topic, consumed or not. Raises NotFound."""
        found = self._call("GET", "published", name)
        if found["forgotten"]:
            warnings.warn(f"{name} has forgotten its first {plural(found['forgotten'], 'message')}", stacklevel=2)
        return [_message(**each) for each in found["messages"]]

    def wait_until_drained(self, name: str, timeout_s: Duration = 30, *, ignore_delayed: bool = False) -> None:
        """Wait until every message is acknowledged or dead-lettered, or fail the test with what is left."""
        __tracebackhide__ = True
        wait_until_drained(self._process, self.namespace, name, timeout_s, ignore_delayed)

    def _in_namespace(self, options: dict[str, Any]) -> dict[str, Any]:
        self.used_namespaces.add(options.setdefault("namespace", self.namespace))
        return options

    def _call(self, method: str, *path: str, **body: object) -> Any:
        return self._process.call(method, "testing", *path, namespace=self.namespace, **body)


def wait_until_drained(
    process: BrokerProcess, namespace: str, name: str, timeout_s: Duration, ignore_delayed: bool
) -> None:
    from plait.wire.errors import TimedOut

    __tracebackhide__ = True
    body = {"timeout_ms": _ms(timeout_s), "ignore_delayed": ignore_delayed}
    try:
        process.call("POST", "testing", "drain", name, namespace=namespace, **body)
    except TimedOut as error:
        raise pytest.fail.Exception(error.message) from None


def _ms(duration: Duration) -> int:
    return round(1_000 * (duration.total_seconds() if isinstance(duration, timedelta) else duration))


def _message(body: Any, key: Any, headers: Any, properties: Any, **place: int) -> PublishedMessage:
    fields = ({name: _decode(value) for name, value in each.items()} for each in (headers, properties))
    return PublishedMessage(_decode(body), _decode(key), next(fields), next(fields), **place)


def _decode(value: str | dict[str, str] | None) -> str | bytes | None:
    return base64.b64decode(value["base64"]) if isinstance(value, dict) else value
