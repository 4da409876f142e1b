"""Native protocol state of one connection, without I/O: decodes requests and buffers responses.

A failed request gets an ERROR with its correlation id, and the connection continues. Bad framing, a missing
correlation id or a failed handshake gets an ERROR with correlation 0, and the connection closes. The driver
(gateways/common/connection.py) does the I/O and obeys `reading_paused` and `throttle_ms`.

An OK with correlation 0 answers no request: it is a heartbeat, or asks the client to move to another host. While
the client is over its publish quota, its publishes are *deferred* in `_pause`, and its other requests go on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, TypeVar

from gateways.common.quota_pause import FULL_POLL_MS, QuotaPause
from gateways.common.session import Driver
from gateways.common.write_buffer import WriteBuffer
from gateways.native.consume import SessionConsumers
from gateways.native.counters import Counters
from gateways.native.fetch import FetchBudget
from gateways.native.limits import FRAME_BYTES_MARGIN, LOGIN_BYTES_MAX, GatewayLimits
from gateways.native.publish import PublishPipeline
from gateways.native.results import to_wire
from node.broker import ANONYMOUS, LEASE_MS_MAX, Broker, BrokerSession
from plait.wire import Buffer
from plait.wire.errors import BadRequest, InternalError, LimitReached, PlaitError, Unavailable
from plait.wire.native import responses
from plait.wire.native.frames import FrameReader, encode_plain
from plait.wire.native.parser import correlation_of, parse_request
from plait.wire.native.requests.core import Hello, Publish
from plait.wire.native.requests.exchanges import PublishToExchange
from plait.wire.native.requests.users import Authenticate
from replication.runtime.pacing import paced
from replication.runtime.promise import Promise, spawn

T = TypeVar("T")
Handler = Callable[["Session", Any, memoryview], None]
PUBLISH_KINDS = (Publish.KIND, PublishToExchange.KIND)
DEFERRED_PER_TURN_MAX = 256
"""How many publishes that a quota held back start before other connections run."""


class Session:
    """Protocol state of one connection. `client` identifies the connection to the broker's admission control."""

    __slots__ = (
        "_driver",
        "_finishing",
        "_frames",
        "_handlers",
        "_has_exclusive_queues",
        "_is_keeping_leases",
        "_last_number",
        "_pause",
        "_pending",
        "accepts_pending",
        "broker",
        "bytes_received",
        "certificate_names",
        "client",
        "client_name",
        "client_rack",
        "closed",
        "closing",
        "consumers",
        "counters",
        "established",
        "fetch_budget",
        "has_requests",
        "heartbeat_timeout_s",
        "hello",
        "is_node_stopping",
        "limits",
        "login",
        "long_polls",
        "max_frame_bytes",
        "node",
        "polls",
        "publishing",
        "reading_paused",
        "throttle_ms",
        "transactions",
        "write_buffer",
    )

    def __init__(
        self,
        broker: Broker,
        limits: GatewayLimits,
        counters: Counters,
        client: str,
        driver: Driver,
        handlers: Mapping[int, Handler],
    ) -> None:
        self.node = broker
        """For the handshake and the connection's lifecycle. Requests use `broker`, which checks permissions."""
        self.broker = BrokerSession(broker, ANONYMOUS, "", qualified_names=True)
        self.limits = limits
        self.counters = counters
        self.max_frame_bytes = broker.limits.max_batch_bytes + FRAME_BYTES_MARGIN
        self.login = broker.auth.new_login(driver.peer_host(), self._on_login_revoked, "native")
        self.certificate_names = driver.certificate_names()
        self.hello: Hello | None = None
        """The HELLO to answer once the client has logged in."""
        self.client_name = ""
        self.client_rack = ""
        self.established = False
        self.closing = False
        """Whether the session has stopped reading and responding."""
        self.closed = False
        """Whether the client's resources in the broker have been released."""
        self.reading_paused = False
        """Backpressure flag. While it is set, the driver must not call `receive` or `proceed`."""
        self.has_requests = False
        """Whether unprocessed input remains because reading was paused."""
        self.throttle_ms = 0
        """How long to stop reading from the socket because the client's publishes were throttled."""
        self.long_polls = 0
        self.polls: dict[int, Promise[Any]] = {}
        """The long polls by correlation id. A client that reuses an id can end only the latest."""
        self.transactions: dict[str, tuple[int, int] | None] = {}
        """Open transactions by id, with (producer id, epoch) once assigned."""
        self.bytes_received = 0
        self.accepts_pending = False
        """Whether POSITION responses include start positions that are not resolved yet."""
        self.heartbeat_timeout_s = 0.0
        """How long the client may be silent, or 0 if no heartbeat was negotiated."""
        self.write_buffer = WriteBuffer(
            limits.outbox_bytes_high,
            limits.outbox_bytes_low,
            driver.output_ready,
            self._on_buffer_full,
            self._on_buffer_drained,
        )
        self.publishing = PublishPipeline(self, client)
        self.fetch_budget = FetchBudget(self)
        self.consumers = SessionConsumers(self, client, self.max_frame_bytes)
        self.client = client
        self._driver = driver
        self._handlers = handlers
        self._frames = FrameReader(self.max_frame_bytes)
        self._pending: dict[int, Promise[Any]] = {}
        """In-flight requests other than publishes, by arrival number, since correlation ids may repeat."""
        self._pause: QuotaPause[tuple[list[Any], bytes]] = QuotaPause(broker, self._publish_deferred)
        self._last_number = 0
        self._finishing: PlaitError | None = None
        """Once `finish` is called, the error with which the connection will end."""
        self.is_node_stopping = False
        """Whether `finish` means a shutdown, which consumers with the option `keep` survive with their leases."""
        self._is_keeping_leases = False
        self._has_exclusive_queues = False
        """Whether the connection may own exclusive queues."""

    # called by the driver

    @property
    def buffered_bytes(self) -> int:
        """Bytes received but not yet processed."""
        return self._frames.pending_bytes

    @property
    def mid_frame(self) -> bool:
        return not self.has_requests and self._frames.pending_bytes > 0

    def receive(self, data: Buffer) -> None:
        """Process bytes from the client. Never raises."""
        if self.closing:
            return
        self.bytes_received += len(data)
        if not self.established and self.bytes_received > LOGIN_BYTES_MAX and self.login.required:
            self.login.refuse_size(LOGIN_BYTES_MAX)
            self.end(BadRequest(f"more than {LOGIN_BYTES_MAX} bytes came before the login; the connection ends"))
            return
        self._frames.feed(data)
        self.proceed()

    def proceed(self) -> None:
        """Process buffered requests until none are left or reading pauses. Never raises."""
        try:
            self.has_requests = self.reading_paused  # while paused, assume that some input remains
            if not (self.closing or self.reading_paused):
                self._process_requests()
        except PlaitError as error:  # after a framing error the rest of the stream is meaningless
            self.end(error)
        except Exception as error:  # a bug must close only this connection
            self.fail(error)

    def send_heartbeat(self) -> None:
        self.write_buffer.append(responses.ok(0))

    def suggest_other_host(self) -> None:
        self._suggest_move(responses.SLOW_HOST)

    def announce_stop(self) -> None:
        self.write_buffer.append(responses.ok(0, responses.STOPPING))

    def suggest_nearer_host(self) -> None:
        address = self.nearer_address()
        if address:
            self._suggest_move(responses.NEARER_HOST, address)

    def nearer_address(self) -> str:
        """Return the address of a host in the client's rack that it should use instead, or an empty string."""
        return self.broker.topology.nearer_address(self.client_rack, self.client) if self.client_rack else ""

    def may_move(self) -> bool:
        """Return whether the client can be asked to use another host."""
        if self._has_exclusive_queues or not self.consumers.may_reattach():  # a reconnect could delete a queue
            return False
        return bool(self.heartbeat_timeout_s)  # a client without heartbeats expects no unrequested OK

    def _suggest_move(self, *fields: str) -> None:
        if self.may_move():
            self.write_buffer.append(responses.ok(0, *fields))

    def is_over_quota(self) -> bool:
        return self._pause.until_ns > 0

    def take_throttle_ms(self) -> int:
        """Return and reset the requested pause in reading."""
        throttle_ms = self.throttle_ms
        # While `_pause` has no room for more deferred publishes, request the next pause at once.
        self.throttle_ms = FULL_POLL_MS if self._pause.is_full else 0
        return throttle_ms

    def finish(self, error: PlaitError) -> None:
        """Stop taking requests, and call `end` once those in flight have responses. Long polls are not awaited."""
        self._finishing = error
        self._pause.clear()
        self.reading_paused = True
        self.consumers.pause()
        self._end_if_idle(error)

    def _end_if_idle(self, error: PlaitError) -> None:
        # Leases are kept last. A client that is told so knows that its unanswered requests were never read.
        if self._in_flight() or self._is_keeping_leases:
            return
        if self.is_node_stopping:
            self._is_keeping_leases = True
            self.consumers.keep_all_leases().then(lambda _: self.end(error))
        else:
            self.end(error)

    def end(self, error: PlaitError) -> None:
        """Send `error` as the final frame and release the client's resources. Does nothing if already closing."""
        if self.closing:
            return
        self.counters.count_error(error.code)
        self.write_buffer.append(connection_error(self.broker.names.error(error)))
        self.closing = True
        # If the broker is the cause, as in a shutdown, the requeued messages do not use up `max_deliveries`.
        self.consumers.detach_all(excused=isinstance(error, Unavailable))
        self.close()
        self._driver.session_closing()

    def close(self) -> None:
        """Requeue all leases and abandon in-flight requests. Idempotent."""
        if self.closed:
            return
        self.closed = True
        self.closing = True
        self.login.close()
        self.has_requests = False
        self._pause.clear()
        self._frames = FrameReader(self.max_frame_bytes)  # free the unprocessed input
        # A client that has connected here only to reach a leader has an `entry_node`, the node of its main
        # connection. `client_gone` makes the broker forget that, and drop the client's waiting publishes.
        if self.publishing.pending or self.publishing.entry_node:
            self.broker.publisher.client_gone(self.client)
        if self._has_exclusive_queues:
            self.node.exclusives.end(self.client)
        self.broker.close()
        self.publishing.abandon()
        self.consumers.detach_all()
        self.counters.long_polls_now -= self.long_polls
        pending = self._pending
        self._pending = {}
        self.long_polls = 0
        for promise in pending.values():
            promise.abandon()

    # called by request handlers

    def establish(self, namespace: str) -> None:
        """Complete the handshake, replacing the anonymous `broker`. Raises NameInvalid or LimitReached."""
        opened = BrokerSession(self.node, self.login.principal, namespace, qualified_names=True)
        opened.connect(self._pause.extend, self._driver.abort)
        self.broker.close()
        self.broker = opened
        self.established = True

    def cover_lease(self, lease_ms: int) -> None:
        """Raise the heartbeat timeout to `lease_ms`, since a busy consumer may be silent for its whole lease."""
        if self.heartbeat_timeout_s and lease_ms <= LEASE_MS_MAX:
            self.heartbeat_timeout_s = max(self.heartbeat_timeout_s, lease_ms / 1_000)

    def reply(self, correlation: int, promise: Promise[Any]) -> None:
        """Send the promise's result when it is done."""
        self.reply_with(correlation, promise, lambda result: responses.ok(correlation, to_wire(result)))

    def reply_list(self, correlation: int, promise: Promise[list[T]]) -> None:
        """Like `reply`, for a list that may be long. It is encoded in time slices."""

        async def encode() -> list[bytes]:
            return [
                encode_plain(to_wire(item)) async for item in paced(self.node.overview.clock, await promise.wait())
            ]

        encoded = spawn(self.node.tasks, "encode list", encode())
        self.reply_with(correlation, encoded, partial(responses.ok_list, correlation))

    def reply_empty(self, correlation: int, promise: Promise[Any]) -> None:
        """Send an OK without fields when the promise resolves."""
        self.reply_with(correlation, promise, lambda _: responses.ok(correlation))

    def reply_with(
        self,
        correlation: int,
        promise: Promise[T],
        encode: Callable[[T], Sequence[Buffer]],
        long_poll: bool = False,
    ) -> None:
        """Send the frame that `encode` builds from the promise's result, or an ERROR if the promise rejects."""
        self._last_number += 1
        number = self._last_number
        self._pending[number] = promise
        if long_poll:
            self.long_polls += 1
            self.counters.long_polls_now += 1
            self.polls[correlation] = promise

        def done(promise: Promise[T]) -> None:
            if self._pending.pop(number, None) is None:
                return  # the session has closed
            if long_poll:
                self.long_polls -= 1
                self.counters.long_polls_now -= 1
                self.polls.pop(correlation, None)
            try:
                if promise.error is not None:
                    self.reply_error(correlation, promise.error)
                else:
                    self.write_buffer.append(encode(promise.result()))
                self.on_replied()
            except Exception as error:  # this runs in the broker's task, which a gateway bug must not stop
                self.fail(error)

        promise.then(done)

    def check_long_poll(self, action: str) -> None:
        """Raise LimitReached if the connection cannot start another long poll."""
        limit = self.limits.fetches_waiting_max
        if self.long_polls >= limit:
            raise LimitReached(
                f"this connection has {limit} fetches and heartbeats waiting, which is its limit; {action} "
                "again when one completes",
                reason="long_polls",
            )

    def reply_error(self, correlation: int, error: Exception) -> None:
        """Send an ERROR. Anything other than a PlaitError is logged and sent as InternalError."""
        if self.closing:
            return
        if not isinstance(error, PlaitError):
            self._driver.on_internal_error(error)
            error = InternalError("the broker failed on this request; its log has the details")
        self.counters.count_error(error.code)
        self.write_buffer.append(responses.failed(correlation, self.broker.names.error(error)))

    def on_replied(self) -> None:
        """Resume reading, or complete a graceful shutdown, if the response just sent allows it."""
        if self._finishing is not None:
            self._end_if_idle(self._finishing)
        elif self.reading_paused:
            self._resume()

    def throttle(self, throttle_ms: int) -> None:
        """Ask the driver to stop reading requests for `throttle_ms`."""
        self.throttle_ms = max(self.throttle_ms, throttle_ms)

    def fail(self, error: Exception) -> None:
        """Log an unexpected exception and close the connection with InternalError."""
        self._driver.on_internal_error(error)
        self.end(InternalError("the broker failed on this connection and is closing it; its log has the details"))

    def register_owner(self) -> str:
        """Register the connection as an owner of exclusive queues, and return its cluster-wide id."""
        self._has_exclusive_queues = True
        return self.node.exclusives.begin(self.client)

    def _process_requests(self) -> None:
        limits = self.limits
        for head, payload in self._frames.frames():
            self._request(head, payload)
            if self.closing:
                return
            if (
                self.publishing.in_flight_bytes > limits.publish_in_flight_bytes
                or self.write_buffer.full
                or self._in_flight() > limits.requests_pending_max
            ):
                self.reading_paused = True
                self.has_requests = self._frames.pending_bytes > 0
                return
            if self.throttle_ms:
                self.has_requests = self._frames.pending_bytes > 0
                return

    def _publish_deferred(self) -> None:
        pause = self._pause
        try:
            for _ in range(min(len(pause.deferred), DEFERRED_PER_TURN_MAX)):
                is_over_quota = pause.until_ns != 0  # the previous publish may have begun a new pause
                if pause.deferred and not is_over_quota:
                    head, payload = pause.pop()
                    self._request(head, memoryview(payload))
        except Exception as error:  # this runs in the broker's task, which a gateway bug must not stop
            self.fail(error)
        if pause.deferred:
            # Begin a pause of 0 ms, unless one is running. `pause` calls this method again when it ends, and other
            # connections run in between.
            pause.extend(0)

    def _request(self, head: list[Any], payload: memoryview) -> None:
        correlation = correlation_of(head)
        if not correlation:
            raise BadRequest("the request needs a correlation id from 1 to 2**32-1; the connection ends")
        try:
            request = parse_request(head)
            kind = request.KIND
            if not self.established and kind != Hello.KIND:
                if self.hello is None:
                    raise BadRequest("the first request must be HELLO; the connection ends")
                if kind != Authenticate.KIND:
                    raise BadRequest("the login is not complete; the connection ends")
            if payload and not request.HAS_PAYLOAD:
                raise BadRequest(f"a request of kind {kind} must have no payload")
            if self._pause.until_ns and kind in PUBLISH_KINDS:  # the client is over its publish quota
                self._pause.defer((head, bytes(payload)), len(payload) + len(str(head)))  # a rough size
                self.throttle(FULL_POLL_MS if self._pause.is_full else 0)
                return
            self.consumers.on_request(request)
            self._handlers[kind](self, request, payload)
        except PlaitError as error:
            if not self.established:
                raise
            self.reply_error(correlation, error)

    def _in_flight(self) -> int:
        """Count the in-flight requests, excluding long polls."""
        return self.publishing.pending + len(self._pending) - self.long_polls

    def _resume(self) -> None:
        """Resume reading once the load is down to half of its limits, so that it does not pause again at once."""
        limits = self.limits
        if (
            self.publishing.in_flight_bytes <= limits.publish_in_flight_bytes // 2
            and not self.write_buffer.full
            and self._in_flight() <= limits.requests_pending_max // 2
        ):
            self.reading_paused = False
            self._driver.reading_resumed()

    def _on_login_revoked(self, reason: str) -> None:
        self.finish(Unavailable(f"{reason}; connect and log in again"))

    def _on_buffer_full(self) -> None:
        self.reading_paused = True
        self.consumers.pause()

    def _on_buffer_drained(self) -> None:
        if self.closing:
            return
        try:
            self.fetch_budget.drain()
            if self._finishing is None:
                self.consumers.resume()
            self.on_replied()
        except Exception as error:  # a bug must close only this connection
            self.fail(error)


def connection_error(error: PlaitError) -> list[Buffer]:
    """Encode the ERROR frame that closes a connection."""
    return responses.failed(0, error)
