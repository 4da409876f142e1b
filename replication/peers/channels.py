"""Multiplexes the RPCs between two nodes over one connection, without I/O. A channel name selects the handler.

A frame is a list of items. A request is a REQUEST item followed by MORE_REQUEST items. Its response is RESPONSE
followed by MORE_RESPONSE, or FAILED. CANCEL cancels it. Payloads are sent in interleaved chunks. Single-chunk
payloads go first, but every frame carries at least one chunk of a waiting larger payload. All pending requests
fail when the connection ends.

A request or response consists of a small header (`head`) and a payload of raw bytes.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from plait.wire.errors import (
    BadRequest,
    Closed,
    InternalError,
    OutcomeUnknown,
    Overloaded,
    PlaitError,
    Unavailable,
    from_wire,
)
from plait.wire.native.frames import decode_plain, encode_plain
from replication.peers.protocol import NUMBER_MAX
from replication.peers.settings import PeerSettings
from replication.runtime.environment import Buffer
from replication.runtime.promise import Promise, rejected
from replication.runtime.turn import LARGE_INPUT_BYTES

REQUEST = 1
MORE_REQUEST = 2
RESPONSE = 3
MORE_RESPONSE = 4
FAILED = 5
CANCEL = 6

HEADER_BYTES_MAX = 64 << 10
"""Maximum encoded size of a request or response header."""
FRAME_HEADS_BYTES = 64 << 10
"""Total header size at which a frame is considered full."""
CHANNEL_LENGTH_MAX = 64
ITEM_BYTES = 64
"""Estimated framing overhead of each chunk, excluding the request or response header."""
WAITING_MAX = 65_536
"""Maximum queued items. A peer that exceeds it by not reading its responses is disconnected."""

Response = tuple[list[Any], Sequence[Buffer]]
"""Header and payload returned by a request handler."""
ReceivedResponse = tuple[list[Any], memoryview]
"""Header and payload of a response, as the caller receives them."""
Serve = Callable[[str, list[Any], memoryview], Promise[Response]]

_SHAPES: dict[int, tuple[type, ...]] = {
    REQUEST: (int, int, str, bytes, int, int),  # channel, header, payload size, chunk size
    MORE_REQUEST: (int, int, int),  # chunk size
    RESPONSE: (int, int, bytes, int, int),  # header, payload size, chunk size
    MORE_RESPONSE: (int, int, int),  # chunk size
    FAILED: (int, int, str, str, dict),  # the error's code, message and details
    CANCEL: (int, int),
}
"""The types of each item's fields. All items begin with their kind and the request id."""


class _Outgoing:
    """A request or response that is being sent in chunks."""

    __slots__ = ("continuation_kind", "first", "left_bytes", "parts", "request_id", "total_bytes")

    def __init__(self, first: list[Any], continuation_kind: int, payload: Sequence[Buffer]) -> None:
        """`first` is the first item without its sizes, such as [REQUEST, request id, channel, header].

        `continuation_kind` is the kind of the later items. CANCEL and FAILED have no payload, so no later items.
        """
        self.first: list[Any] | None = first  # None once sent
        self.continuation_kind = continuation_kind
        self.request_id: int = first[1]  # 0 once it is cancelled
        self.parts = deque(memoryview(part).cast("B") for part in payload if len(part))
        self.total_bytes = sum(map(len, self.parts))
        self.left_bytes = self.total_bytes

    def next_chunk(self, size_bytes: int, parts: list[Buffer]) -> list[Any]:
        """Append the next chunk's bytes to `parts` and return the item that describes it."""
        chunk_bytes = min(size_bytes, self.left_bytes)
        self.left_bytes -= chunk_bytes
        if self.first is None:
            fields = [self.continuation_kind, self.request_id, chunk_bytes]
        else:
            fields = self._first_item(chunk_bytes)
        while chunk_bytes:
            part = self.parts.popleft()
            if len(part) > chunk_bytes:
                self.parts.appendleft(part[chunk_bytes:])
                part = part[:chunk_bytes]
            parts.append(part)
            chunk_bytes -= len(part)
        return fields

    def cancel(self) -> None:
        """Discard the unsent chunks and mark the payload to be skipped in the queue."""
        self.parts.clear()
        self.request_id = 0
        self.left_bytes = 0

    def _first_item(self, chunk_bytes: int) -> list[Any]:
        assert self.first is not None
        fields = self.first
        self.first = None
        kind = fields[0]
        if kind in (REQUEST, RESPONSE):
            return [*fields, self.total_bytes, chunk_bytes]
        return fields  # CANCEL and FAILED have no sizes


class _Incoming:
    """A payload being reassembled from chunks."""

    __slots__ = ("channel", "chunks", "head", "received_bytes", "total_bytes")

    def __init__(self, channel: str, head: list[Any], total_bytes: int) -> None:
        self.channel = channel  # "" for a response
        self.head = head
        self.total_bytes = total_bytes
        self.received_bytes = 0
        self.chunks: list[memoryview] = []

    def add(self, chunk: memoryview) -> bool:
        """Add a chunk and return whether the payload is complete. Raises BadRequest if it is too long."""
        self.received_bytes += len(chunk)
        if self.received_bytes > self.total_bytes:
            raise _malformed("a payload that is longer than declared")
        self.chunks.append(chunk)
        return self.received_bytes == self.total_bytes

    def payload(self) -> memoryview:
        """Return the complete payload, copying only if it arrived in several chunks."""
        return self.chunks[0] if len(self.chunks) == 1 else memoryview(b"".join(self.chunks))


class _PendingRequest:
    __slots__ = ("outgoing", "promise", "size_bytes")

    def __init__(self, promise: Promise[ReceivedResponse], outgoing: _Outgoing) -> None:
        self.promise = promise
        self.outgoing = outgoing
        self.size_bytes = outgoing.total_bytes

    @property
    def sent(self) -> bool:
        """Whether the whole request was handed to the network."""
        return self.outgoing.first is None and not self.outgoing.left_bytes


class Channels:
    """Pending requests and responses in both directions of one peer link."""

    def __init__(
        self, node: int, settings: PeerSettings, serve: Serve, on_large_input: Callable[[], None] = lambda: None
    ) -> None:
        """`on_large_input` is called while a huge payload arrives, so that the node can tell peers it is busy."""
        self._on_large_input = on_large_input
        self._node = node
        self._settings = settings
        self._serve = serve
        self._last_request_id = 0  # ids are never reused
        self._pending: dict[int, _PendingRequest] = {}
        self._pending_bytes = 0
        self._deadlines: list[tuple[int, int]] = []  # heap of (deadline_ns, request id), pruned lazily
        self._small: deque[_Outgoing] = deque()  # queued payloads that fit into one chunk
        self._large: deque[_Outgoing] = deque()  # the others, which take turns to send a chunk
        self._partial_responses: dict[int, _Incoming] = {}
        self._partial_requests: dict[int, _Incoming] = {}
        # Maps each incoming request, until its response is sent, to the bytes that it counts against the limit.
        self._serving: dict[int, int] = {}
        self._served_bytes = 0  # the sum of `_serving`
        self._handling: dict[int, Promise[Response]] = {}  # the results of the running handlers, by request id
        self._generation = 0  # incremented when the connection is lost

    @property
    def outstanding(self) -> int:
        """Number of outgoing requests that await a response."""
        return len(self._pending)

    @property
    def serving(self) -> int:
        """Number of incoming requests that await a response."""
        return len(self._serving)

    # outgoing requests

    def call(
        self, channel: str, head: list[Any], payload: Sequence[Buffer], deadline_ns: int
    ) -> Promise[ReceivedResponse]:
        """Queue a request and return a promise of the response. Raises BadRequest if it is invalid or too large.

        On a timeout or disconnect, the promise fails with OutcomeUnknown if the request was fully sent, otherwise
        with Unavailable. It can also fail with Overloaded or with the remote handler's error.
        """
        encoded = _encode_head(head)
        assert 0 < len(channel) <= CHANNEL_LENGTH_MAX, "invalid channel name length"
        outgoing = _Outgoing([REQUEST, self._last_request_id + 1, channel, encoded], MORE_REQUEST, payload)
        self._check_size(outgoing.total_bytes)
        busy_bytes = self._pending_bytes + outgoing.total_bytes
        full = len(self._pending) >= self._settings.requests_max or len(self._small) >= WAITING_MAX
        # A request may exceed the byte limit if it is the only one.
        if full or (self._pending and busy_bytes > self._settings.request_bytes):
            return rejected(_overloaded(f"too many requests are in flight to node {self._node}"))
        self._last_request_id += 1
        promise: Promise[ReceivedResponse] = Promise()
        self._pending[self._last_request_id] = _PendingRequest(promise, outgoing)
        self._pending_bytes = busy_bytes
        heapq.heappush(self._deadlines, (deadline_ns, self._last_request_id))
        self._queue(outgoing)
        promise.when_abandoned(partial(self._cancel, self._last_request_id))
        return promise

    def next_deadline_ns(self) -> int | None:
        """Return when to call `expire` next, or None if no request is pending."""
        while self._deadlines:
            deadline_ns, request_id = self._deadlines[0]
            if request_id in self._pending:
                return deadline_ns
            heapq.heappop(self._deadlines)
        return None

    def expire(self, now_ns: int) -> None:
        """Fail and cancel the requests whose deadline has passed."""
        while self.next_deadline_ns() is not None:
            deadline_ns, request_id = self._deadlines[0]
            if deadline_ns > now_ns:
                break
            peer_knows_request = self._pending[request_id].outgoing.first is None  # its first item was sent
            self._fail(request_id, "no response arrived in time")
            if peer_knows_request:
                self._send_cancel(request_id)

    def reset(self) -> None:
        """Fail all outgoing requests and abandon incoming ones after the connection is lost."""
        self._generation += 1
        self._small.clear()
        self._large.clear()
        self._partial_responses.clear()
        self._partial_requests.clear()
        self._serving.clear()
        self._served_bytes = 0
        self._deadlines.clear()  # before the callbacks, which may make new requests
        handling = self._handling
        self._handling = {}
        for response in handling.values():
            response.abandon()
        for request_id in list(self._pending):
            if request_id in self._pending:  # the callback of an earlier failure may have abandoned it
                self._fail(request_id, "the connection was lost")

    def _cancel(self, request_id: int) -> None:
        """Cancel a request that its caller abandoned."""
        if request_id not in self._pending:
            return
        peer_knows_request = self._pending[request_id].outgoing.first is None  # its first item was sent
        self._end(request_id).reject(Closed(f"the request to node {self._node} was cancelled"))
        if peer_knows_request:
            self._send_cancel(request_id)

    def _send_cancel(self, request_id: int) -> None:
        self._queue(_Outgoing([CANCEL, request_id], CANCEL, ()))

    def _fail(self, request_id: int, reason: str) -> None:
        if self._pending[request_id].sent:
            what = "the request may or may not have been executed"
            error: PlaitError = OutcomeUnknown(f"node {self._node}: {reason}; {what}")
        else:
            error = Unavailable(f"node {self._node}: {reason} and the request was not sent; nothing was done")
        self._end(request_id).reject(error)

    def _end(self, request_id: int) -> Promise[ReceivedResponse]:
        request = self._pending.pop(request_id)
        self._pending_bytes -= request.size_bytes
        self._partial_responses.pop(request_id, None)
        if not request.sent:
            request.outgoing.cancel()
        return request.promise

    # sending

    def take(self) -> tuple[list[Any], list[Buffer]] | None:
        """Return the items and raw bytes of the next frame, or None if nothing is queued."""
        items: list[Any] = []
        parts: list[Buffer] = []
        left_bytes = self._settings.bulk_frame_bytes
        left_head_bytes = FRAME_HEADS_BYTES
        while self._small and left_bytes > 0 and left_head_bytes > 0:
            left_bytes, left_head_bytes = self._add_chunk(
                self._small.popleft(), items, parts, left_bytes, left_head_bytes
            )
        left_bytes = max(left_bytes, 1)  # always send at least one chunk of a large payload
        while self._large and left_bytes > 0:
            outgoing = self._large.popleft()
            left_bytes, left_head_bytes = self._add_chunk(outgoing, items, parts, left_bytes, left_head_bytes)
            if outgoing.left_bytes:
                self._large.append(outgoing)
        return (items, parts) if items else None

    def _add_chunk(
        self, outgoing: _Outgoing, items: list[Any], parts: list[Buffer], left_bytes: int, left_head_bytes: int
    ) -> tuple[int, int]:
        """Add one chunk to a frame. Return the room that is left in it for payloads and for headers."""
        if not outgoing.request_id:  # cancelled
            return left_bytes, left_head_bytes
        unsent_bytes = outgoing.left_bytes
        item = outgoing.next_chunk(self._settings.chunk_bytes, parts)
        items.append(item)
        if not outgoing.left_bytes and outgoing.continuation_kind == MORE_RESPONSE:  # a response is now fully sent
            self._served_bytes -= self._serving.pop(outgoing.request_id, 0)
        head_bytes = sum(len(field) for field in item if type(field) is bytes)
        chunk_bytes = unsent_bytes - outgoing.left_bytes
        return left_bytes - chunk_bytes, left_head_bytes - head_bytes - ITEM_BYTES

    def _queue(self, outgoing: _Outgoing) -> None:
        if outgoing.left_bytes > self._settings.chunk_bytes:
            self._large.append(outgoing)
        else:
            self._small.append(outgoing)

    def _check_size(self, size_bytes: int) -> None:
        limit = self._settings.payload_bytes_max
        if size_bytes > limit:
            raise BadRequest(f"a payload of {size_bytes} bytes is over the limit of {limit}; it was not sent")

    # receiving

    def receive(self, fields: list[Any], raw: memoryview) -> None:
        """Process a frame, whose items are in `fields`. Raises BadRequest if the connection must be closed."""
        if len(self._small) > WAITING_MAX:
            raise BadRequest("a peer keeps sending requests without reading responses; the connection ends")
        offset = 0
        for item in fields:
            offset = self._receive_item(item, raw, offset)
        if offset != len(raw):
            raise _malformed("chunk sizes that do not add up to the frame size")

    def _receive_item(self, item: Any, raw: memoryview, offset: int) -> int:
        """Handle one item, whose chunk begins at `offset` in `raw`. Return where the next chunk begins."""
        has_kind = type(item) is list and item and type(item[0]) is int
        shape = _SHAPES.get(item[0]) if has_kind else None
        if shape is None or tuple(map(type, item)) != shape:
            raise _malformed("an item that this version does not know")
        if any(type(field) is int and not 0 <= field <= NUMBER_MAX for field in item):
            raise _malformed("an integer out of range")
        kind, request_id = item[:2]
        if kind == CANCEL:
            self._on_cancel(request_id)
            return offset
        if kind == FAILED:
            if request_id in self._pending:
                _, _, code, message, details = item
                self._end(request_id).reject(from_wire(code, message, details))
            return offset
        chunk_bytes: int = item[-1]  # each of the remaining kinds ends with its chunk's size
        end = offset + chunk_bytes
        if end > len(raw):
            raise _malformed("a chunk that is larger than its frame")
        self._receive_chunk(kind, request_id, item, raw[offset:end])
        return end

    def _on_cancel(self, request_id: int) -> None:
        """Cancel an incoming request. A response that is already queued is still sent."""
        response = self._handling.pop(request_id, None)
        if response is not None:
            self._served_bytes -= self._serving.pop(request_id)
            response.abandon()
        elif request_id in self._partial_requests:
            del self._partial_requests[request_id]
            self._served_bytes -= self._serving.pop(request_id)

    def _receive_chunk(self, kind: int, request_id: int, item: list[Any], chunk: memoryview) -> None:
        """Add a chunk to its payload, which a REQUEST or RESPONSE item begins. Pass on a complete payload."""
        is_request = kind in (REQUEST, MORE_REQUEST)
        table = self._partial_requests if is_request else self._partial_responses
        if kind == REQUEST:
            self._start_request(request_id, item)
        elif kind == RESPONSE and request_id in self._pending:
            _, _, encoded_head, total_bytes, _ = item
            head = _decode_head(encoded_head)
            self._partial_responses[request_id] = _Incoming("", head, self._checked_total(total_bytes))
        incoming = table.get(request_id)
        if incoming is not None and incoming.total_bytes > LARGE_INPUT_BYTES:
            self._on_large_input()
        if incoming is None or not incoming.add(chunk):  # rejected, cancelled or still incomplete
            return
        del table[request_id]
        if is_request:
            self._dispatch(request_id, incoming)
        else:
            self._end(request_id).resolve((incoming.head, incoming.payload()))

    def _start_request(self, request_id: int, item: list[Any]) -> None:
        _, _, channel, encoded_head, declared_bytes, _ = item
        head = _decode_head(encoded_head)
        total_bytes = self._checked_total(declared_bytes)
        if request_id in self._serving or not 0 < len(channel) <= CHANNEL_LENGTH_MAX:
            raise _malformed("a duplicate request id or an invalid channel name")
        busy_bytes = self._served_bytes + total_bytes
        full = len(self._serving) >= self._settings.requests_max
        if full or (self._serving and busy_bytes > self._settings.request_bytes):
            self._send_error(request_id, _overloaded("this node has too many peer requests in progress"))
            return
        self._serving[request_id] = total_bytes
        self._served_bytes = busy_bytes
        self._partial_requests[request_id] = _Incoming(channel, head, total_bytes)

    def _checked_total(self, total_bytes: int) -> int:
        if total_bytes > self._settings.payload_bytes_max:
            raise _malformed(f"a payload of {total_bytes} bytes")
        return total_bytes

    # responding

    def _dispatch(self, request_id: int, incoming: _Incoming) -> None:
        promise = self._serve(incoming.channel, incoming.head, incoming.payload())
        if not promise.done:
            self._handling[request_id] = promise
        promise.then(partial(self._on_handled, request_id, self._generation))

    def _on_handled(self, request_id: int, generation: int, promise: Promise[Response]) -> None:
        if generation != self._generation or request_id not in self._serving:
            return  # the connection was lost, or the request was cancelled
        self._handling.pop(request_id, None)
        if promise.error is not None:
            self._send_error(request_id, promise.error)
            return
        try:
            head, payload = promise.result()
            outgoing = _Outgoing([RESPONSE, request_id, _encode_head(head)], MORE_RESPONSE, payload)
            self._check_size(outgoing.total_bytes)
        except (PlaitError, TypeError, ValueError) as error:
            self._send_error(request_id, InternalError(f"the response cannot be sent: {error}"))
            return
        # Until it is sent, the response counts against the limit in place of its request.
        self._served_bytes += outgoing.total_bytes - self._serving[request_id]
        self._serving[request_id] = outgoing.total_bytes
        self._queue(outgoing)

    def _send_error(self, request_id: int, error: Exception) -> None:
        self._served_bytes -= self._serving.pop(request_id, 0)
        self._queue(_Outgoing([FAILED, request_id, *error_fields(error)], FAILED, ()))


def error_fields(error: Exception) -> tuple[str, str, dict[str, Any]]:
    """Return the code, message and details with which a peer learns of an error."""
    if not isinstance(error, PlaitError):
        error = InternalError("internal error on the remote node; its log has the details")
    try:
        encode_plain(error.details)  # only tests that they can be encoded
    except (TypeError, ValueError):
        return error.code, error.message, {}  # the message carries the same information
    return error.code, error.message, error.details


def _encode_head(head: list[Any]) -> bytes:
    try:
        encoded = encode_plain(head)
    except TypeError as error:
        raise BadRequest(f"the header cannot be sent: {error}; nothing was done") from None
    if len(encoded) > HEADER_BYTES_MAX:
        raise BadRequest(
            f"a header of {len(encoded)} bytes is over the limit of {HEADER_BYTES_MAX}; nothing was done"
        )
    return encoded


def _decode_head(encoded: bytes) -> list[Any]:
    head = decode_plain(encoded)
    if type(head) is not list:
        raise _malformed("a header that is not a list")
    return head


def _overloaded(what: str) -> Overloaded:
    return Overloaded(f"{what}; nothing was done; try again later", reason="asks", retry_after_ms=100)


def _malformed(what: str) -> BadRequest:
    return BadRequest(f"a peer's bulk frame cannot be read: it has {what}; the connection ends")
