"""Kafka state of one connection, without I/O: dispatch and response order.

Requests run one at a time, except that consecutive ones of a *pipelined* API, such as Produce, overlap. While
authentication is on, only the requests in LOGIN_KEYS run before a login.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from functools import partial
from types import SimpleNamespace
from typing import Any

from gateways.common.limits import ListenerLimits
from gateways.common.pipeline import PipelinedSession
from gateways.common.session import Driver
from gateways.kafka import limits
from gateways.kafka.codec import Malformed
from gateways.kafka.errors import Code, KafkaError, Scope, code_of
from gateways.kafka.frames import (
    API_VERSIONS_KEY,
    REQUEST_HEADER,
    SIZE,
    FrameSplitter,
    decode_request,
    decode_request_in_steps,
    encode_response,
)
from gateways.kafka.metrics import Counters
from gateways.kafka.options import KafkaOptions
from gateways.kafka.paced_encoding import response_encoder
from gateways.kafka.schema import Api
from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from gateways.kafka.shared_partitions import SharedPartitions
from node.broker import Broker, BrokerSession
from plait.wire import Buffer
from plait.wire.errors import LimitReached, PlaitError
from plait.wire.quotas import quota_of
from replication.runtime.environment import NS_PER_MS, Environment
from replication.runtime.pacing import ITEMS_PER_CHECK, Pacer
from replication.runtime.promise import Promise

Response = dict[str, Any]
Handler = Callable[["Request"], Response | Promise[Any] | Awaitable[Response | None] | None]
Handlers = dict[Api, Handler]
Routes = Mapping[int, tuple[Api, Handler]]
"""The handlers by API key."""

LOGIN_KEYS = (SASL_HANDSHAKE.key, SASL_AUTHENTICATE.key, API_VERSIONS_KEY)
"""The requests that a client may send before it has logged in."""
PRODUCE_KEY = b"\x00\x00"
"""The first bytes of a Produce request: its API key, 0."""
THROTTLE = "throttle_time_ms"
QUOTA_LIMITED_APIS = ("Produce", "Fetch", "ShareFetch")
"""The requests that a quota slows."""
BARE_TOKEN_VERSION = -1
"""Stands in for the version of a SaslAuthenticate request that came without a header."""


class Request:
    """A request, from the start of its handler until its response is sent."""

    __slots__ = (
        "_pacer",
        "api",
        "body",
        "cancel",
        "client_id",
        "correlation_id",
        "output",
        "session",
        "size_bytes",
        "version",
    )

    def __init__(self, session: Session, api: Api, version: int, correlation_id: int, size_bytes: int) -> None:
        self.session = session
        self.api = api
        self.version = version
        self.correlation_id = correlation_id
        self.size_bytes = size_bytes
        self.client_id = ""
        self.body: Any = None
        self.cancel: Callable[[], None] | None = None
        self.output: list[Buffer] | None = None
        """The encoded response. It is None while the handler runs, and empty if no response is sent."""
        self._pacer: Pacer | None = None

    @property
    def pacer(self) -> Pacer:
        """Makes a long request yield to other tasks between time slices."""
        if self._pacer is None:
            self._pacer = Pacer(self.session.env.clock)
        return self._pacer

    @property
    def broker(self) -> BrokerSession:
        return self.session.broker

    def code(self, error: Exception, scope: Scope | None = None) -> Code:
        """Return Kafka's code for an error, and log the error if it is a bug.

        The code can depend on `scope`, the kind of thing that the request is about. It defaults to the API's.
        """
        if not isinstance(error, KafkaError | PlaitError):
            self.session.driver.on_internal_error(error)
        if isinstance(error, PlaitError) and self.session.established:
            self.broker.names.error(error)  # called only to record a limit that was reached
        if quota_of(error):
            return Code.POLICY_VIOLATION  # clients do not retry it
        return code_of(error, scope or self.api.scope)

    def message(self, error: Exception) -> str:
        """Return the text of an error for the client."""
        if isinstance(error, PlaitError) and self.session.established:
            error = self.broker.names.error(error)
        if isinstance(error, KafkaError | PlaitError):
            return error.message[: limits.MESSAGE_CHARACTERS_MAX]
        return "the broker failed on this request; its log has the details"

    def failure(self, error: Exception, scope: Scope | None = None) -> Response:
        """Return the fields that report an error."""
        return {"error_code": self.code(error, scope), "error_message": self.message(error)}

    def refusal(self, operation: str) -> Response:
        """Return {} if the user may do an operation on the cluster, and otherwise the fields of the error."""
        try:
            self.broker.topology.check_cluster(operation)
        except PlaitError as error:
            return self.failure(error)
        return {}

    def encode(self, response: Response | None) -> list[Buffer]:
        if response is None:
            return []
        if self.version == BARE_TOKEN_VERSION:
            return [SIZE.pack(len(response["auth_bytes"])), response["auth_bytes"]]
        return encode_response(self.api, self.version, self.correlation_id, response)


async def answer_paced(handler: Handler, request: Request) -> Response | None:
    """Run a handler whose response may be large, and encode the response's arrays in time slices."""
    result = handler(request)
    if isinstance(result, Promise):
        result = result.wait()
    response = await result if isinstance(result, Awaitable) else result
    if response is None:
        return None
    return await response_encoder(request.api, request.version).with_encoded_arrays(response, request.pacer)


class Session(PipelinedSession[memoryview, Request]):
    """Implements `gateways.common.session.Session`.

    These members come from `PipelinedSession`:

    - `_waiting` has the frames that have not started, and `_running` the requests whose responses are not sent.
      `_held_bytes` is the size of both.
    - `_publish_pause` and `_read_pause` hold back produces and fetches while the client is over a quota.
      `_awaited_pause` tells the base class which of them holds back the next request, so that it can stop reading.
    - `_adjust` pauses or resumes reading from the socket.
    - `_finishing` means that no more requests start, and that the session disconnects after the running ones.
    - `_reply_when_done` responds with a handler's result, once that is ready.
    """

    PROTOCOL = "kafka"
    TASK_NAME = "kafka request"
    REQUESTS_MAX = limits.REQUESTS_MAX
    HELD_BYTES_MAX = limits.HELD_BYTES_MAX

    def __init__(
        self,
        env: Environment,
        node: Broker,
        listener_limits: ListenerLimits,
        options: KafkaOptions,
        client: str,
        driver: Driver,
        routes: Routes,
        counters: Counters,
        share_sessions: MutableMapping[tuple[str, ...], Any],
        shared_partitions: SharedPartitions,
    ) -> None:
        super().__init__(env, node, listener_limits, client, driver)
        self.share_sessions = share_sessions
        """The newest share session of each member, on any connection of this listener."""
        self.shared_partitions = shared_partitions
        self.options = options
        self.routes = routes
        self.client_id = ""
        """From the latest request."""
        self.should_move = False
        """Set when this host is found slow. coordinator_redirect.py clears it when it redirects the client."""
        self.bare_tokens = False
        """Whether frames are SASL tokens without a header, as they are after version 0 of SaslHandshake."""
        self.on_close: Callable[[], None] | None = None
        self._counters = counters
        self._splitter = FrameSplitter(limits.REQUEST_BYTES_MAX)

    # called by the driver

    @property
    def buffered_bytes(self) -> int:
        return self._splitter.pending_bytes

    def receive(self, data: Buffer) -> None:
        if self.closing:
            return
        self.bytes_received += len(data)
        frames = self._waiting
        first_new = len(frames)
        try:
            if not self.established and self.bytes_received > limits.LOGIN_BYTES_MAX and self.login.required:
                self.login.refuse_size(limits.LOGIN_BYTES_MAX)
                raise Malformed(f"more than {limits.LOGIN_BYTES_MAX} bytes came before the login")
            self._splitter.split(bytes(data), frames)
        except Malformed as error:
            self._refuse(error)
            return
        for index in range(first_new, len(frames)):
            self._held_bytes += len(frames[index])
        self.proceed()

    def proceed(self) -> None:
        """Send the finished responses in order, start the requests that may run, and pause or resume reading."""
        if self._dispatching or self.closing:
            return
        self._dispatching = True
        running = self._running
        frames = self._waiting
        try:
            # Starting a request may finish it at once, so alternate between sending and starting.
            while True:
                while running:
                    output = running[0].output
                    if output is None:  # its handler still runs, so the later responses must wait
                        break
                    self._held_bytes -= running.popleft().size_bytes
                    if output:
                        self.write_buffer.append(output)
                if not frames or self._finishing:
                    break
                if self.write_buffer.full or not self._start(frames[0]):
                    break
        except Malformed as error:
            self._refuse(error)
        except Exception as error:  # this may run in the broker's task, which a gateway bug must not stop
            self.driver.on_internal_error(error)
            self.disconnect()
        finally:
            self._dispatching = False
        if self._finishing and not running:
            self.disconnect()
        self._adjust()

    def finish(self, error: PlaitError) -> None:
        """Disconnect, after any running pipelined requests have their responses.

        Other requests are not awaited, because they may be long polls. The client retries them.
        """
        self._finishing = True
        if self._running and self._running[0].api.pipelined:
            self._adjust()
        else:
            self.disconnect()

    def end(self, error: PlaitError) -> None:
        self.disconnect(error.message)

    # called by handlers

    def open(self) -> None:
        """Start or replace the broker session, for the principal of `login`. Raises LimitReached."""
        if self.closing:  # the client left before the task of its login began
            self.login.close()
            return
        assert self.login.principal.user or not self.login.required, "an anonymous client needs authentication off"
        broker = BrokerSession(self.node, self.login.principal, self.login.principal.namespace)
        if self.established:
            self.broker.close()  # first, or one connection would count twice
        broker.connect(self._publish_pause.extend, self.driver.abort, self._read_pause.extend)
        self.broker = broker
        self.established = True
        self.bare_tokens = False

    def _release(self) -> None:
        self._splitter = FrameSplitter(0)  # frees the buffered input
        self._states.clear()
        on_close = self.on_close
        self.on_close = None
        if on_close is not None:
            on_close()

    def _holds_write(self) -> bool:
        """Return whether a Produce is waiting. With acks=0, it must run even if its client has disconnected."""
        return any(frame[:2] == PRODUCE_KEY for frame in self._waiting)

    def _refuse(self, error: Malformed) -> None:
        self._counters.invalid_requests += 1
        self.disconnect(str(error))

    def _start(self, frame: memoryview) -> bool:
        """Start the first waiting request, or return False if it must wait. Raises Malformed."""
        if self.bare_tokens:
            return self._start_token(frame)
        if len(frame) < REQUEST_HEADER.size:
            raise Malformed(f"a request of {len(frame)} bytes is shorter than its header")
        key, version, correlation_id, _ = REQUEST_HEADER.unpack_from(frame)
        if key not in self.routes:
            raise Malformed(f"API key {key} is not supported")
        api, handler = self.routes[key]
        # Only consecutive requests of the same pipelined API may overlap.
        if self._running and not (api.pipelined and self._running[-1].api is api):
            return False
        if not self.established:
            self._open_without_sasl(api)
        if api.name in QUOTA_LIMITED_APIS:
            self._awaited_pause = self._publish_pause if api.name == "Produce" else self._read_pause
            if self._awaited_pause.until_ns:  # the client is over its quota
                return False
        self._awaited_pause = None
        request = Request(self, api, version, correlation_id, len(frame))
        is_large = request.size_bytes >= limits.PACED_REQUEST_BYTES
        needs_pacing = is_large and not api.pipelined and key not in LOGIN_KEYS
        if needs_pacing and version in api.versions:
            handler = partial(self._answer_large, handler, frame)
        elif version in api.versions:
            request.client_id, request.body = decode_request(api, version, frame)
            self.client_id = request.client_id
        elif key == API_VERSIONS_KEY:
            # The client's version is not supported. `body` stays None, which makes the handler report the
            # supported versions. The response uses version 0, which every client can read.
            request.version = 0
        else:
            raise Malformed(f"{api.name} version {version} is not supported; use a newer client")
        self._call(handler, request)
        return True

    async def _answer_large(self, handler: Handler, frame: memoryview, request: Request) -> Response | None:
        decoding = decode_request_in_steps(request.api, request.version, frame)
        try:
            request.client_id, request.body = await request.pacer.finish(decoding)
        except Malformed as error:
            self._refuse(error)
            return None
        self.client_id = request.client_id
        # Let other tasks run if decoding has used up the time slice. The pacer looks at the clock only once per
        # ITEMS_PER_CHECK items of work, so report that many.
        await request.pacer.admit(ITEMS_PER_CHECK)
        if self.closing:
            return None
        return await answer_paced(handler, request)

    def _open_without_sasl(self, api: Api) -> None:
        """Open the session if authentication is off, or if the client's certificate names a user.

        A later SASL login may replace that identity. Raises Malformed.
        """
        login = self.login
        if not login.required:
            login.skip()
        elif not (self.certificate_names and login.try_certificate(self.certificate_names)):
            # No certificate has logged the client in, so it must use SASL.
            if api.key in LOGIN_KEYS:
                return
            if self.certificate_names:
                login.refuse_certificate(self.certificate_names)
            raise Malformed(f"{api.name} came before a login; configure SASL PLAIN or SCRAM-SHA-256")
        try:
            self.open()
        except LimitReached as error:
            raise Malformed(error.message) from None

    def _start_token(self, frame: memoryview) -> bool:
        if self._running:
            return False
        api, handler = self.routes[SASL_AUTHENTICATE.key]
        request = Request(self, api, BARE_TOKEN_VERSION, correlation_id=0, size_bytes=len(frame))
        request.body = SimpleNamespace(auth_bytes=bytes(frame))
        self._call(handler, request)
        return True

    def _call(self, handler: Handler, request: Request) -> None:
        self._waiting.popleft()
        self._running.append(request)
        self._counters.requests[request.api.name] += 1
        try:
            result = handler(request)
        except Exception as error:  # `_fail` logs a bug
            self._fail(request, error)
        else:
            self._reply_when_done(request, result, cancellable=True)

    def _reply(self, request: Request, response: Response | None) -> None:
        request.cancel = None
        if self.closing:
            return
        pause = self._publish_pause if request.api.name == "Produce" else self._read_pause
        is_over_quota = pause.until_ns != 0
        if is_over_quota and response and request.api.name in QUOTA_LIMITED_APIS:
            left_ms = (pause.until_ns - self.env.clock.monotonic_ns()) // NS_PER_MS
            response = response | {THROTTLE: max(left_ms, response.get(THROTTLE, 0))}
        try:
            request.output = request.encode(response)
        except Exception as error:  # a response that does not match its schema is a bug
            self.driver.on_internal_error(error)
            self.disconnect()
        self.proceed()

    def _fail(self, request: Request, error: Exception) -> None:
        code = request.code(error)
        message = request.message(error)
        names = {field.name for field in request.api.response if request.version in field.versions}
        if "error_code" in names:  # otherwise this version's response has no way to report the error
            response: Response = {"error_code": code}
            if "error_message" in names:
                response["error_message"] = message
            self._reply(request, response)
        else:
            self.disconnect(f"{request.api.name} failed: {message}")
