"""The base of the sessions whose requests may overlap but are answered in order: Kafka's and Redis's."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from types import CoroutineType
from typing import Any, ClassVar, Generic, Protocol, Self, TypeVar, cast

import structlog

from cluster.admission.input_budget import HeldInput
from gateways.common.limits import ListenerLimits
from gateways.common.quota_pause import QuotaPause
from gateways.common.session import Driver
from gateways.common.write_buffer import WriteBuffer
from node.broker import Broker, BrokerSession
from node.broker.auth.login import Login
from plait.wire.errors import PlaitError, Unavailable
from replication.runtime.environment import Environment
from replication.runtime.promise import Promise, start


class Cancellable(Protocol):
    cancel: Callable[[], None] | None


W = TypeVar("W")
R = TypeVar("R", bound=Cancellable)
S = TypeVar("S")


class PipelinedSession(ABC, Generic[W, R]):
    """Backpressure, throttling and closing. `W` is a request that waits, and `R` one that has started.

    The session does no I/O. Its `driver` owns the socket: it feeds the session, and stops while `reading_paused`.
    """

    PROTOCOL: ClassVar[str]
    TASK_NAME: ClassVar[str]
    REQUESTS_MAX: ClassVar[int]
    HELD_BYTES_MAX: ClassVar[int]

    broker: BrokerSession
    """Set when the client has logged in."""

    def __init__(
        self, env: Environment, node: Broker, limits: ListenerLimits, client: str, driver: Driver
    ) -> None:
        self.env = env
        self.node = node
        """For logins and tasks. Handlers use `broker`, which checks permissions."""
        self.client = client
        """Identifies the connection to the broker."""
        self.driver = driver
        self.peer_host = driver.peer_host()
        self.certificate_names = driver.certificate_names()
        self.login = self.new_login()
        self.established = False
        self.closing = False
        self.reading_paused = False
        self.throttle_ms = 0
        self.bytes_received = 0
        self.heartbeat_timeout_s = 0.0
        high = limits.outbox_bytes_high
        low = limits.outbox_bytes_low
        self.write_buffer = WriteBuffer(
            high, low, on_first=driver.output_ready, on_full=self._adjust, on_drained=self.proceed
        )
        self._waiting: deque[W] = deque()
        self._running: deque[R] = deque()
        self._held_bytes = 0
        """The size of the waiting and the running requests."""
        self._held = HeldInput(node.pressure.input, self.HELD_BYTES_MAX)
        """Counts `_held_bytes` against the input budget that the node's connections share."""
        self._states: dict[object, Any] = {}
        self._dispatching = False
        """Keeps a subclass's `proceed` from being reentered when a handler responds at once."""
        self._finishing = False
        """Whether to start no more requests, and disconnect once the running ones have responses."""
        self._awaited_writes = 0  # how many writes `pause_until` is waiting for
        # While the client is over its publish or consume quota, requests of that kind stay in `_waiting`.
        self._publish_pause: QuotaPause[None] = QuotaPause(node, self.proceed)
        self._read_pause: QuotaPause[None] = QuotaPause(node, self.proceed)
        self._awaited_pause: QuotaPause[None] | None = None
        """The pause that last kept the first waiting request from starting."""
        self._closed_by_broker = False

    # called by the driver

    @property
    @abstractmethod
    def buffered_bytes(self) -> int: ...

    @abstractmethod
    def proceed(self) -> None:
        """Send the responses that are next in order, and start the requests that may run."""

    @abstractmethod
    def finish(self, error: PlaitError) -> None: ...

    @property
    def has_requests(self) -> bool:
        """Whether the driver must call `proceed` for leftover input. Never, as this session calls it itself."""
        return False

    @property
    def mid_frame(self) -> bool:
        return not self.reading_paused and self.buffered_bytes > 0

    def send_heartbeat(self) -> None:
        """Do nothing, because these protocols have no heartbeats."""

    def is_over_quota(self) -> bool:
        return self._publish_pause.until_ns > 0 or self._read_pause.until_ns > 0

    def take_throttle_ms(self) -> int:
        throttle_ms = self.throttle_ms
        self.throttle_ms = 0
        return throttle_ms

    def close(self) -> None:
        if self.closing:
            return
        self.closing = True
        self._waiting.clear()
        running = list(self._running)
        self._running.clear()
        for request in running:
            if request.cancel is not None:
                request.cancel()
        self._release()
        self._held.update(0)
        self.login.close()
        if self.established:
            self.broker.close()

    # called by handlers

    def state(self, kind: Callable[[Self], S]) -> S:
        """Return a feature's state on this connection, which is `kind(session)` on first use."""
        state = self._states.get(kind)
        if state is None:
            state = self._states[kind] = kind(self)
        return cast(S, state)

    def new_login(self) -> Login:
        return self.node.auth.new_login(
            self.peer_host, lambda reason: self.finish(Unavailable(reason)), self.PROTOCOL
        )

    def throttle(self, throttle_ms: int) -> None:
        """Stop reading for a while."""
        self.throttle_ms = max(self.throttle_ms, throttle_ms)

    def pause_until(self, promise: Promise[Any]) -> None:
        """Stop reading until a write that the broker holds back is done."""

        def resume(_: Promise[Any]) -> None:
            self._awaited_writes -= 1
            self._adjust()

        self._awaited_writes += 1
        self._adjust()
        promise.then(resume)

    def close_after_responses(self) -> None:
        """Start no more requests, and disconnect when the running ones have responses."""
        self._finishing = True

    def disconnect(self, reason: str = "") -> None:
        """Flush the output and close the socket. A reason is logged."""
        if not self.closing:
            self._closed_by_broker = True
            if reason:
                log = structlog.get_logger(f"plait.gateways.{self.PROTOCOL}")
                log.info("closing connection", client=self.client, host=self.peer_host, reason=reason)
            self.close()
            self.driver.session_closing()

    @abstractmethod
    def _release(self) -> None:
        """Drop the buffered input and the features' state."""

    @abstractmethod
    def _reply(self, request: R, response: Any) -> None:
        """Encode the response, and send it when its turn comes."""

    @abstractmethod
    def _fail(self, request: R, error: Exception) -> None:
        """Report an error of the whole request, and log it if it is a bug."""

    def _reply_when_done(self, request: R, result: object, cancellable: bool) -> None:
        """Reply with a handler's result: a response, or a promise or coroutine of one."""
        if isinstance(result, CoroutineType):
            result = start(self.node.tasks, self.TASK_NAME, result, cancellable)
        if not isinstance(result, Promise):
            self._reply(request, result)
            return
        if cancellable:
            request.cancel = result.abandon

        def on_done(done: Promise[Any]) -> None:
            if done.error:
                self._fail(request, done.error)
            else:
                self._reply(request, done.value)

        result.then(on_done)
        if cancellable and self.closing:  # the session closed before `request.cancel` was set
            result.abandon()

    def _holds_write(self) -> bool:
        """Return whether a write is waiting to start.

        Reading then pauses. If it went on and found that the client had left, the session would close, and the
        write would never run.
        """
        return False

    def _is_input_full(self) -> bool:
        """Return whether the session holds too many bytes or requests to read more.

        Until the session is established, a single request pauses reading.
        """
        requests = len(self._waiting) + len(self._running)
        # `update` reports the bytes to the shared budget, and returns whether they are too many.
        is_full = self._held.update(0 if self.closing else self._held_bytes)
        requests_max = self.REQUESTS_MAX if self.established else 0
        return is_full or requests > requests_max

    def _adjust(self) -> None:
        """Pause or resume reading.

        A request that merely takes long, such as a long poll, does not pause it, so that a disconnect is noticed.
        """
        if self.closing:
            return
        was_paused = self.reading_paused
        if self._is_input_full() or self._finishing or self._awaited_writes > 0:
            self.reading_paused = True
        elif self._waiting:
            # A pause resets its `until_ns` to 0 when it ends.
            waits_for_quota = self._awaited_pause is not None and self._awaited_pause.until_ns > 0
            self.reading_paused = waits_for_quota or self._holds_write()
        else:
            self.reading_paused = False
        if was_paused and not self.reading_paused:
            self.driver.reading_resumed()
