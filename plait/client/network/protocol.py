"""Sans-I/O client protocol: encodes requests, and decodes received bytes into events.

Each request carries a caller-chosen token, which is returned with its response, or by `lost` after a disconnect.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from plait.wire import Buffer
from plait.wire.errors import BadRequest, PlaitError
from plait.wire.native.declaration import Request
from plait.wire.native.features import (
    OPTION_HEARTBEAT,
    OPTION_LEADERS,
    OPTION_PENDING,
    VERSION_MAX,
    VERSION_MIN,
)
from plait.wire.native.frames import FrameReader, check_integers, encode_frame
from plait.wire.native.requests.core import Hello
from plait.wire.native.requests.users import OPTION_SCRAM, OPTION_TOKEN, Authenticate
from plait.wire.native.responses import (
    LEASES_KEPT,
    NEARER_HOST,
    SLOW_HOST,
    STOPPING,
    ConsumerGone,
    Deliver,
    Failed,
    Ok,
    Welcome,
    parse_response,
)

T = TypeVar("T")

INCOMING_FRAME_BYTES_MAX = 80 << 20
"""Maximum incoming frame size. Fits the largest batch that a broker can be configured to store."""
_CORRELATION_MAX = (1 << 32) - 1
_HANDSHAKE_CORRELATION = 1


@dataclass(slots=True)
class ResponseReceived(Generic[T]):
    """The result or error of one request, with the `token` that the caller passed when sending it."""

    token: T
    result: Ok | PlaitError


@dataclass(frozen=True, slots=True)
class ConnectionEnded:
    """The broker closed the connection with this error."""

    error: PlaitError


class HostIsSlow:
    """The broker suggests that the client use another host."""


class NodeIsStopping:
    """The broker is about to end the connection, and asks its consumers to keep their leases."""


@dataclass(frozen=True, slots=True)
class LeasesKept:
    """The stopping broker has ended a consumer, and kept its leases for the next connection."""

    tag: int


@dataclass(frozen=True, slots=True)
class NearerHost:
    """The broker suggests a host in the client's rack."""

    address: object


Event = (
    HostIsSlow
    | NearerHost
    | NodeIsStopping
    | LeasesKept
    | Welcome
    | Ok
    | ResponseReceived[T]
    | Deliver
    | ConsumerGone
    | ConnectionEnded
)


class ConnectionCore(Generic[T]):
    """The client's side of the native protocol, version 1."""

    def __init__(
        self,
        name: str,
        namespace: str,
        client_first: str = "",
        login_token: str = "",
        location: dict[str, Any] | None = None,
    ) -> None:
        """Queue HELLO as the first outgoing frame.

        `client_first` is the first message of a SCRAM login, whose responses `feed` then returns as `Ok` events.
        `login_token` is a JSON Web Token. `location` has the HELLO options that say where the client is, such as
        its rack.
        """
        self._uses_scram = bool(client_first)
        self.welcome: Welcome | None = None
        """The handshake response. No request may be sent while this is None."""
        self._reader = FrameReader(INCOMING_FRAME_BYTES_MAX)
        self._outgoing: list[Buffer] = []
        self._pending: dict[int, T] = {}
        self._long_polls: dict[int, Request] = {}  # by correlation id
        self._correlation = _HANDSHAKE_CORRELATION
        options = {OPTION_LEADERS: True, OPTION_HEARTBEAT: True, OPTION_PENDING: True, OPTION_SCRAM: client_first}
        if login_token:
            options[OPTION_TOKEN] = login_token
        options |= location or {}
        self._send(
            Hello(client=name, namespace=namespace, options=options, correlation=_HANDSHAKE_CORRELATION),
            payload=(),
        )

    @property
    def pending(self) -> int:
        """The number of in-flight requests."""
        return len(self._pending)

    @property
    def pending_short(self) -> int:
        """The number of in-flight requests, excluding long polls such as FETCH and HEARTBEAT."""
        return len(self._pending) - len(self._long_polls)

    def request(self, request: Request, token: T, payload: Sequence[Buffer] = ()) -> None:
        """Assign a correlation id to a request and queue it for sending."""
        assert self.welcome is not None, "a request before WELCOME"
        # Ids wrap around to 1, because 0 marks a frame that answers no request. Ids still in flight are skipped.
        self._correlation = self._correlation % _CORRELATION_MAX + 1
        while self._correlation in self._pending:
            self._correlation = self._correlation % _CORRELATION_MAX + 1
        request.correlation = self._correlation
        self._send(request, payload)
        self._pending[request.correlation] = token
        if request.LONG_POLL:
            self._long_polls[request.correlation] = request

    def is_polling(self, request: Request) -> bool:
        """Return whether `request` is a long poll that awaits its response."""
        return self._long_polls.get(request.correlation) is request

    def authenticate(self, client_final: str) -> None:
        self._send(Authenticate(client_final, correlation=_HANDSHAKE_CORRELATION), payload=())

    def outgoing(self) -> bytes | None:
        """Take the bytes to write to the socket, or None if there are none."""
        if not self._outgoing:
            return None
        data = b"".join(self._outgoing)
        self._outgoing.clear()
        return data

    def feed(self, data: bytes) -> list[Event[T]]:
        """Decode received bytes into events. Raises BadRequest on a protocol violation."""
        self._reader.feed(data)
        events: list[Event[T]] = []
        for head, payload in self._reader.frames():
            response = parse_response(head, payload)
            if isinstance(response, Ok):
                if self.welcome is None and self._uses_scram:  # a step of the login
                    events.append(response)
                elif response.correlation:
                    events.append(ResponseReceived(self._token(response.correlation), response))
                # Correlation id 0 marks a heartbeat. It causes no event unless it has a field.
                elif STOPPING in response.fields:
                    events.append(NodeIsStopping())
                elif LEASES_KEPT in response.fields:
                    events.append(LeasesKept(response.fields[-1]))
                elif SLOW_HOST in response.fields:
                    events.append(HostIsSlow())
                elif NEARER_HOST in response.fields:  # the last field is that host's address
                    events.append(NearerHost(response.fields[-1]))
            elif isinstance(response, (Deliver, ConsumerGone)):
                events.append(response)
            elif isinstance(response, Welcome):
                events.append(self._on_welcome(response))
            else:
                events.append(self._on_error(response))
        return events

    def lost(self) -> list[T]:
        """Clear the in-flight requests after a disconnect, and return their tokens in send order."""
        tokens = list(self._pending.values())
        self._pending.clear()
        self._long_polls.clear()
        return tokens

    def _send(self, request: Request, payload: Sequence[Buffer]) -> None:
        head = request.head()
        frame = encode_frame(head, payload)
        check_integers(head, frame[0])  # the frame's first buffer contains the encoded head
        self._outgoing += frame

    def _on_welcome(self, response: Welcome) -> Welcome:
        if self.welcome is not None or not VERSION_MIN <= response.version <= VERSION_MAX:
            raise BadRequest(f"unexpected WELCOME with version {response.version}")
        self.welcome = response
        return response

    def _on_error(self, response: Failed) -> Event[T]:
        answers_no_request = response.correlation == 0
        if answers_no_request or self.welcome is None:
            return ConnectionEnded(response.error())
        return ResponseReceived(self._token(response.correlation), response.error())

    def _token(self, correlation: int) -> T:
        self._long_polls.pop(correlation, None)
        try:
            return self._pending.pop(correlation)
        except KeyError:
            raise BadRequest(f"received a response to unknown request {correlation}") from None
