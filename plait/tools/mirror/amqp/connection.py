"""A connection to RabbitMQ or to Plait's AMQP gateway."""

from __future__ import annotations

import secrets
import time
import warnings
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property, partial
from typing import Any
from urllib.parse import urlencode

import pika
from pika import exceptions
from pika.adapters.utils.connection_workflow import AMQPConnectorException

from plait.tools.mirror.endpoint import Endpoint
from plait.tools.mirror.link import MirrorError
from plait.wire.errors import BadRequest, Unavailable

CONNECTION_FORCED = 320
ACCESS_REFUSED = 403
NOT_FOUND = 404
RESOURCE_LOCKED = 405
CLOSE_S = 5.0
SILENCE_CHECK_S = 5.0
SILENT_CHECKS_MAX = 12
ID_PROPERTY = "plait_connection_id"
_KEEPALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}


class EncodedProperties(pika.spec.BasicProperties):
    """Keeps a message's properties as bytes.

    pika's own class changes the types of headers, so a message would not arrive as it was sent.
    """

    def __init__(self, encoded: bytes = b"") -> None:
        self.encoded = encoded

    def decode(self, encoded: bytes, offset: int = 0) -> EncodedProperties:
        self.encoded = bytes(encoded[offset:])
        return self

    def encode(self) -> list[bytes]:
        return [self.encoded]


class AmqpConnection:
    """A blocking pika connection that connects when it is first used.

    pika sends heartbeats only while it is being called, so they must be off on a connection that is often idle.
    """

    def __init__(self, endpoint: Endpoint, resources: ExitStack, has_heartbeats: bool = False) -> None:
        self.id = secrets.token_hex(8)
        """Tells this connection from others in the management API."""
        self._endpoint = endpoint
        self._resources = resources
        self._has_heartbeats = has_heartbeats
        self._is_blocked = False
        self.on_blocked: Callable[[str], None] = lambda cause: None
        """Called with the cause when the broker stops reading from the connection, and with "" when it goes on."""

    @cached_property
    def _client(self) -> Any:
        # Make pika decode all properties with our class. This affects the whole process, which only mirrors.
        pika.spec.props[EncodedProperties.INDEX] = EncodedProperties
        try:
            with warnings.catch_warnings(action="ignore"):
                client = pika.BlockingConnection([self._parameters(*host) for host in self._endpoint.hosts])
        except (exceptions.AMQPError, OSError, AMQPConnectorException) as error:
            raise _connect_error(self._endpoint, error) from None
        self._resources.callback(_disconnect, client)
        # The blocking client would deliver these notices only after the call that they block.
        client._impl.add_on_connection_blocked_callback(self._on_blocked)
        client._impl.add_on_connection_unblocked_callback(self._on_unblocked)
        if not self._has_heartbeats:
            self._check_silence(client._impl, received_bytes=0, silent_checks=0)
        return client

    def _check_silence(self, connection: Any, received_bytes: int, silent_checks: int) -> None:
        """End a call that the broker does not answer. pika runs this timer only while a call waits."""
        is_silent = connection.bytes_received == received_bytes and not self._is_blocked
        silent_checks = silent_checks + 1 if is_silent else 0
        if not connection.is_open:
            return
        if silent_checks > SILENT_CHECKS_MAX:
            # This is how pika itself ends a connection without heartbeats.
            connection._terminate_stream(exceptions.StreamLostError(f"{self._endpoint.url} does not answer"))
            return
        check = partial(self._check_silence, connection, connection.bytes_received, silent_checks)
        connection.ioloop.call_later(SILENCE_CHECK_S, check)

    def _on_unblocked(self, *_: Any) -> None:
        self._is_blocked = False
        self.on_blocked("")

    def _on_blocked(self, _: Any, frame: Any) -> None:
        self._is_blocked = True
        self.on_blocked(f"{self._endpoint.url} takes no messages, because it is {frame.method.reason}")

    def _parameters(self, host: str, port: int) -> Any:
        endpoint = self._endpoint
        try:
            parameters = pika.URLParameters(f"amqp://?{urlencode(endpoint.options)}")
        except (ValueError, TypeError, SyntaxError):
            raise BadRequest(
                "the URL has an option that pika does not take; use the --tls options for TLS"
            ) from None
        parameters.host = host
        parameters.port = port
        parameters.virtual_host = endpoint.path or "/"
        parameters.client_properties = {"connection_name": "plait mirror", ID_PROPERTY: self.id}
        parameters.tcp_options = _KEEPALIVE
        if not self._has_heartbeats:
            parameters.heartbeat = 0
        if endpoint.user:
            parameters.credentials = pika.PlainCredentials(endpoint.user, endpoint.password)
        elif endpoint.tls_cert:
            parameters.credentials = pika.credentials.ExternalCredentials()
        if endpoint.has_tls:
            parameters.ssl_options = pika.SSLOptions(endpoint.tls_context(), host)
        return parameters

    @property
    def cluster_name(self) -> str:
        return str(self._client._impl.server_properties.get("cluster_name", ""))

    @property
    def frame_bytes_max(self) -> int:
        return int(self._client._impl.params.frame_max)

    def channel(self) -> Any:
        try:
            return self._client.channel()
        except exceptions.NoFreeChannels:
            raise MirrorError(
                "the broker allows no more channels; divide the queues among mirrors with --only"
            ) from None

    @contextmanager
    def short_channel(self) -> Iterator[Any]:
        """Open a channel for a single request, because the broker closes the channel of a request that fails."""
        channel = self.channel()
        try:
            yield channel
        finally:
            close(channel)

    def receive(self, wait_s: float) -> None:
        """Pass deliveries to the consumers' callbacks. Wait up to `wait_s` for the first one."""
        # pika raises the closing of any channel here too. The code that uses that channel handles it.
        with suppress(exceptions.ChannelClosedByBroker):
            self._client.process_data_events(wait_s)

    def wake(self) -> None:
        """End `receive`, from another thread."""
        with suppress(exceptions.AMQPError):
            self._client.add_callback_threadsafe(lambda: None)

    @cached_property
    def for_requests(self) -> AmqpConnection:
        """The connection on which to send requests: this one, or a second one if this one has consumers.

        A response on the consumers' connection would wait behind all prefetched messages.
        """
        # The mirror turns heartbeats on only for the connection on which it consumes.
        has_consumers = self._has_heartbeats
        return AmqpConnection(self._endpoint, self._resources) if has_consumers else self

    def inspect(self, name: str) -> Any:
        """Return a queue's `message_count` and `consumer_count`, or None if it does not exist."""
        try:
            with self.for_requests.short_channel() as channel:
                return channel.queue_declare(name, passive=True).method
        except exceptions.ChannelClosedByBroker as error:
            if is_missing(error):
                return None
            raise


def is_missing(error: exceptions.ChannelClosed) -> bool:
    """Return whether the queue does not exist. NOT_FOUND alone may also mean that its node is down."""
    return error.reply_code == NOT_FOUND and "no queue" in error.reply_text


def close(channel: Any) -> None:
    """Close a channel without waiting.

    pika's blocking `close` rejects unread deliveries, which reorders a quorum queue and fails on a stream.
    """
    if channel.is_open:
        channel._impl.close()


def _connect_error(endpoint: Endpoint, error: Exception) -> Exception:
    """Return Unavailable if another attempt may connect, and otherwise a MirrorError."""
    cause = endpoint.without_secrets(repr(error))
    if "ACCESS_REFUSED" in cause:
        return MirrorError(f"{endpoint.url} refused the login; check the user and the password")
    is_refused = "NOT_ALLOWED" in cause or "CERTIFICATE" in cause
    kind = MirrorError if is_refused else Unavailable
    return kind(f"cannot connect to {endpoint.url}: {cause}")


def _disconnect(client: Any) -> None:
    with suppress(exceptions.AMQPError, OSError):
        client._impl.close()
        deadline_s = time.monotonic() + CLOSE_S
        while not client.is_closed and time.monotonic() < deadline_s:
            client.process_data_events(0.1)
