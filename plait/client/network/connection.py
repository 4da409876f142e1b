"""The client's broker connection: socket I/O around `ConnectionCore`, heartbeats, retries and reconnection.

After a NotLeader redirect (see failover.py), the connection starts no new requests, gives those in flight DRAIN_S
to finish, and reconnects.

The rest of the client runs as callbacks of the connection, with no task per consumer, producer or message.

A broker can also suggest another host, because its own is slow or because the other is "nearer": in the client's
rack. The connection then detaches its consumers (moving.py), and drains and reconnects likewise.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Protocol, TypeVar

import anyio

from plait.client.network import forking
from plait.client.network.declarations import Declarations
from plait.client.network.environment import ClientEnvironment, Stream
from plait.client.network.failover import Address, Failover
from plait.client.network.login import Exchange, Login
from plait.client.network.lookups import Lookups
from plait.client.network.moving import Movable, detach_consumers
from plait.client.network.protocol import (
    ConnectionCore,
    ConnectionEnded,
    HostIsSlow,
    LeasesKept,
    NearerHost,
    NodeIsStopping,
    ResponseReceived,
)
from plait.client.network.sockets import RECEIVE_BYTES_MAX
from plait.client.network.tokens import TokenLogin
from plait.client.network.transport import ENDED, Transport, transport_for
from plait.client.runtime.backoff import JitteredBackoff
from plait.client.runtime.event_loop import Event, EventLoop, new_event
from plait.client.runtime.future import Future
from plait.client.runtime.timers import Timers
from plait.wire import Buffer
from plait.wire.errors import (
    AuthenticationFailed,
    BadRequest,
    Closed,
    LimitReached,
    NotLeader,
    OutcomeUnknown,
    PlaitError,
    TimedOut,
    TlsFailed,
    Unavailable,
    UnsupportedVersion,
    cause_of,
)
from plait.wire.native.declaration import Request
from plait.wire.native.features import FEATURES_OF_0_5, OPTION_RACK
from plait.wire.native.requests.core import EndPoll, Ping
from plait.wire.native.requests.users import RenewToken
from plait.wire.native.responses import NEARER_HOST, ConsumerGone, Deliver, Described, Ok, Welcome, read_result
from plait.wire.quotas import is_lasting_limit

FINAL_WRITE_S = 0.5
"""Maximum time that a cancelled client spends sending its last requests, such as leaving consumer groups."""
NEW_PASSWORD_S = 300.0
"""How long a client whose password has ended waits for its password file to be replaced."""
CLOSE_S = 1.0
"""Timeout for closing the socket."""
CONNECT_ATTEMPT_S = 5.0
"""Timeout for each step of a connection attempt: TCP, TLS and each handshake response."""
CONNECT_STEPS = 5
"""Limits a whole attempt to this many step timeouts, in case a server sends its response byte by byte."""
QUIET_S = 10.0
"""The client sends a PING after receiving nothing for this long."""
DEAD_S = 15.0
"""The connection is dropped after receiving nothing for this long, which detects half-open sockets."""
FAILOVER_CONNECT_ATTEMPT_S = 1.5
"""Shorter connect timeout, used when there is another broker to fail over to."""
FAILOVER_QUIET_S = 2.0
"""Shorter time without incoming data before a PING, used when there is another broker to fail over to."""
FAILOVER_DEAD_S = 3.5
"""Shorter time without incoming data before disconnecting, used when there is another broker to fail over to."""
PINGS_PER_TIMEOUT = 4
"""Heartbeats sent within the broker's heartbeat timeout."""
DRAIN_S = 0.25
"""Time allowed for in-flight requests before following a redirect."""
SLOW_DRAIN_S = 5.0
"""Time allowed for in-flight requests before leaving a slow or distant host, which still responds."""
RENEW_S_MIN = 0.5
"""The shortest interval between two renewals of a token."""

LONG_REQUEST_S = 3_600
"""How long a request that may visit every queue waits for its response."""
R = TypeVar("R")
Reply = Ok | PlaitError
Callback = Callable[[Reply], None]

_logger = logging.getLogger("plait")


class Listener(Protocol):
    """An observer of connect and disconnect events."""

    def on_connect(self) -> None: ...

    def on_disconnect(self) -> None: ...


class Receiver(Movable, Protocol):
    """The recipient of deliveries for one consumer tag."""

    failed: bool
    """Whether the application left the consumer's or the client's block with an exception."""

    def on_deliver(self, deliver: Deliver) -> None: ...

    def on_gone(self, error: PlaitError) -> None: ...

    def on_connection_ending(self) -> None: ...

    def on_leases_kept(self) -> None: ...

    async def cancel(self) -> None: ...


class Member(Protocol):
    """A consumer group member that must leave when the client closes."""

    async def leave(self) -> None: ...

    def abandon(self) -> None: ...


class Connection:
    """Maintains a connection to one of the given brokers while `run` is running."""

    def __init__(
        self,
        addresses: Sequence[tuple[str, int]],
        name: str,
        namespace: str,
        deadline_s: float,
        environment: ClientEnvironment,
        login: Login | TokenLogin | None = None,
        rack: str = "",
    ) -> None:
        self.rack = rack
        self._last_cluster_id = ""
        self.login = login
        self._first_refusal_s = 0.0
        self._refusals = 0  # the logins refused since the last success
        self.deadline_s = deadline_s
        self.environment = environment
        self.loop = EventLoop()
        self.timers = Timers(self.loop)
        self.incarnation = 0
        """The number of successful connects."""
        self.begin_attempt = 0
        """Numbers the requests to begin a transaction, so that the broker can recognize a delayed one."""
        self.closed = False
        self.fatal: PlaitError | None = None
        """The error that permanently stopped reconnection."""
        self.listeners: dict[Listener, None] = {}
        self.declarations = Declarations(self.post)
        """The settings that this client has declared. The broker is told of them again after a reconnect."""
        self.receivers: dict[int, Receiver] = {}
        self.memberships: dict[Member, None] = {}
        self.job_lookups = Lookups()
        self.cancellations: dict[Future[None], None] = {}
        """Consumer cancellations without a waiting caller. Closing waits for them, because acks precede them."""
        self.spawn: Callable[[Callable[[], Coroutine[Any, Any, None]]], None] = _spawn_unset
        """Starts a task that runs until the client closes. Set by the connection's owner."""
        self.name = name
        self.welcome: Welcome | None = None
        """The most recent handshake response."""
        self._failover = Failover(addresses, environment.random)
        self.namespace = namespace
        self._core: ConnectionCore[Callback] | None = None
        self._draining = new_event()
        self._drain_s = DRAIN_S
        self._move_wanted = new_event()
        self._response_received: Event | None = None
        """Wakes `_drain` whenever data arrives. None until `_drain` waits for a response."""
        self._up: Future[None] = Future()
        """Resolves at the next connect, or when the client ends."""
        self._down_since_s = anyio.current_time()
        self._last_error: Exception | None = None
        # The error of a broker that refused the connection because it cannot reach a majority of its cluster.
        # `unavailable` reports it in preference to a mere failure to connect.
        self._no_majority: Unavailable | None = None
        self._tags = 0  # the last consumer tag that was issued
        self._collectors: dict[Callable[[], None], None] = {}
        """The callbacks of `before_write`. Like the other dicts of None here, this is an ordered set."""
        self._unsent: deque[Callback] | None = None
        """While a disconnect is being handled, the callbacks of requests that are posted meanwhile.

        Otherwise None.
        """
        self._transport: Transport | None = None
        self._last_received_s = 0.0
        self._cleanups: deque[Callable[[], None]] = deque()
        self._running: anyio.CancelScope | None = None

    # Interface for the rest of the client

    @property
    def host(self) -> str:
        """The host of the current connection, or of the current attempt to connect."""
        host, _ = self._failover.current
        return host

    @property
    def up(self) -> bool:
        return self._core is not None

    @property
    def ready(self) -> bool:
        """Whether new requests may start: the connection is up and not draining for a redirect."""
        return self._core is not None and not self._draining.is_set()

    @property
    def can_fail_over(self) -> bool:
        """Whether there is another broker to fail over to, in which case shorter timeouts apply."""
        return self._failover.has_alternative

    @property
    def outage_error(self) -> PlaitError | None:
        """The error to raise if the client is closed, has failed, or was disconnected for `deadline_s`."""
        if self.fatal is not None or self.closed:
            return self.fatal or closed_error()
        if self.up or anyio.current_time() - self._down_since_s < self.deadline_s:
            return None
        return self.unavailable(self.deadline_s)

    @property
    def deadline_at_s(self) -> float:
        """The deadline, on the event loop's clock, of an operation that starts now."""
        return anyio.current_time() + self.deadline_s

    @property
    def cluster_id(self) -> str:
        """The cluster id in the most recent handshake, or "" before the first."""
        return self.welcome.cluster_id if self.welcome is not None else ""

    @property
    def user(self) -> str:
        """The user of the password, or the one that the broker found in the token or certificate."""
        if isinstance(self.login, Login):
            return self.login.user
        return str(self.welcome.limits.get("user", "")) if self.welcome is not None else ""

    def check_usable(self) -> None:
        """Raise Closed if the client is closed, or RuntimeError if the caller is not on its event loop."""
        if self.closed:
            raise self.fatal or closed_error()
        if self.loop.is_current:
            return
        if self.loop.inherited:
            raise RuntimeError(
                "This async client was connected before the process forked. Connect in the child process, for "
                "example in the application's startup hook."
            )
        raise RuntimeError(
            "This async client belongs to another event loop. Connect once in each loop, or use "
            "plait.blocking, whose client works from any thread."
        )

    def supports(self, feature: str) -> bool:
        """Return whether the broker advertised `feature` in the most recent handshake."""
        return self.welcome is not None and self.welcome.has(feature)

    def new_tag(self) -> int:
        self._tags += 1
        return self._tags

    def post(self, request: Request, callback: Callback, payload: Sequence[Buffer] = ()) -> None:
        """Send a request and invoke the callback once with its response or error.

        The connection must be `up`. The exception is a call from a callback or listener while a disconnect is
        being handled: such a request is not sent, and fails with Unavailable. The callback may run outside any
        task and must not block.
        """
        if self._unsent is not None:
            self._unsent.append(callback)
            return
        assert self._core is not None, "posted without a connection"
        assert self._transport is not None, "set together with the core"
        try:
            self._core.request(request, callback, payload)
        except BadRequest as error:
            self.timers.call_later(0, partial(callback, error))
        self._transport.write_soon()

    def end_poll(self, request: Request | None) -> None:
        """End a long poll whose response is no longer needed, so that it does not use up the broker's limit."""
        if request is None or self._core is None:
            return
        if self._core.is_polling(request):
            self.post(EndPoll(request.correlation), ignore_reply)

    def before_write(self, collect: Callable[[], None]) -> None:
        """Call `collect` just before the next socket write so it can add batched requests, or now if offline."""
        if self._transport is None:
            collect()
        else:
            self._collectors[collect] = None
            self._transport.write_soon()

    def schedule_cleanup(self, clean_up: Callable[[], None]) -> None:
        """Run `clean_up` before the next socket write. Safe to call from a finalizer in any thread."""
        self._cleanups.append(clean_up)
        if self.loop.is_current and not self.closed and self._transport is not None:
            self._transport.write_soon()

    async def request(
        self,
        build_request: Callable[[], Request],
        result: type[R],
        *,
        idempotent: bool = True,
        payload: Sequence[Buffer] = (),
        response_s: float = 0.0,
    ) -> R:
        """Send a request and return its result, retrying transient errors until the deadline.

        A request whose response was lost is retried only if `idempotent`. Raises PlaitError. A final transient
        error becomes OutcomeUnknown if an earlier attempt may have taken effect. An attempt waits at least
        `response_s` for its response.
        """
        ambiguous: list[PlaitError] = []
        try:
            return await self._request(build_request, result, idempotent, ambiguous, payload, response_s)
        except PlaitError as error:
            ended = isinstance(error, Closed) or error is self.fatal
            # Unless `error.unknown` is set, the error tells the caller that the request had no effect. That would
            # mislead if an earlier attempt may have succeeded.
            hides_earlier_attempt = bool(ambiguous) and not error.unknown
            if hides_earlier_attempt and (error.retriable or ended):
                raise OutcomeUnknown(
                    "A request got no response: it may or may not have been carried out. The last "
                    f"retry failed: {cause_of(error)}"
                ) from error
            raise

    async def _request(
        self,
        build_request: Callable[[], Request],
        result: type[R],
        idempotent: bool,
        ambiguous: list[PlaitError],
        payload: Sequence[Buffer],
        response_s: float,
    ) -> R:
        """Run the retry loop, appending the errors of attempts with an unknown outcome to `ambiguous`."""
        deadline_s = self.deadline_at_s
        backoff = JitteredBackoff(self.environment.random)
        cause = ""
        while True:
            await self.wait_until_up(deadline_s - anyio.current_time())
            future: Future[Ok] = Future()
            request = build_request()
            self.post(request, partial(_complete, future), payload)
            try:
                with anyio.fail_after(max(response_s, deadline_s - anyio.current_time())):
                    return read_result(result, await future.wait())  # type: ignore[type-var]  # R is a result class
            except TimeoutError:
                raise _timeout_error(self.deadline_s, idempotent and request.READ_ONLY, cause) from None
            except PlaitError as error:
                if error.unknown and not request.READ_ONLY:
                    ambiguous.append(error)
                is_unsafe_to_repeat = error.unknown and not idempotent
                if not error.retriable or is_unsafe_to_repeat or is_lasting_limit(error):
                    raise
                wait_s = max(error.retry_after_s, backoff.next_s())
                if anyio.current_time() + wait_s >= deadline_s:
                    raise
                cause = f" (last error: {cause_of(error)})"
                await anyio.sleep(wait_s)
            finally:
                self.end_poll(request)

    async def wait_until_up(self, within_s: float) -> None:
        """Wait for a connection. Raises Unavailable after `within_s` seconds, Closed, UnsupportedVersion."""
        self.check_usable()
        deadline_s = anyio.current_time() + within_s
        while not self.ready:
            if self.fatal is not None or self.closed:
                raise self.fatal or closed_error()
            left_s = deadline_s - anyio.current_time()
            if left_s <= 0:
                raise self.unavailable(within_s)
            with anyio.move_on_after(left_s):
                await self._up.wait_done()

    def unavailable(self, waited_s: float) -> Unavailable:
        """Build the error for when no broker is reachable."""
        where = ", ".join(f"{host}:{port}" for host, port in self._failover.addresses)
        refusal: PlaitError | None = self._no_majority
        if isinstance(self._last_error, LimitReached | AuthenticationFailed):
            refusal = self._last_error
        if refusal is not None:
            message = f"No broker at {where} accepted the connection within {waited_s:.3g} s: {refusal.message}"
            is_about_majority = refusal is self._no_majority
            details = refusal.details if is_about_majority else {}
            return Unavailable(message, **details)
        cause = f" ({self._last_error})" if self._last_error is not None else ""
        return Unavailable(
            f"No broker answered at {where} within {waited_s:.3g} s{cause}; nothing was done. "
            "Check that `plait serve` runs and listens there."
        )

    # Connection lifecycle

    async def run(self) -> None:
        """Reconnect until cancelled, closed or permanently rejected by a broker."""
        with anyio.CancelScope() as self._running:
            while self.fatal is None and not self.closed:
                address, wait_s = self._failover.next()
                if wait_s > 0:
                    await anyio.sleep(wait_s)
                await self._attempt(address)
                self._failover.on_disconnect(anyio.current_time())
        self._up.resolve(None)  # wake waiters so that they see `fatal`
        if not self.closed:
            self._wake_waiters()

    def close(self) -> None:
        """Disconnect, and make waiting and later calls raise Closed."""
        if not self.closed:
            self.closed = True
            if self._running is not None:
                self._running.cancel()
            self._up.resolve(None)
            self._wake_waiters()

    async def _attempt(self, address: Address) -> None:
        """Connect to one address and serve the connection until it ends."""
        stream: Stream | None = None
        try:
            try:
                login = self.login
                exchange = await login.begin(self._refusals) if isinstance(login, Login) else None
                token = await login.get() if isinstance(login, TokenLogin) else ""
                client_first = exchange.client_first if exchange is not None else ""
                core: ConnectionCore[Callback] = ConnectionCore(
                    self.name, self.namespace, client_first, token, self._location()
                )
                with self._connect_timeout() as next_step:
                    stream = await self.environment.connect(*address)
                    forking.track(stream)
                    await self._handshake(stream, core, address, exchange, next_step)
            except (OSError, TimeoutError, anyio.BrokenResourceError, anyio.EndOfStream, PlaitError) as error:
                self._on_connect_error(error)
            else:
                self._no_majority = None
                self._refusals = 0
                assert core.welcome is not None, "the handshake has ended"
                # The handshake may already suggest a nearer host. To go there, close this connection unused.
                should_move = self._failover.on_nearer_host(core.welcome.limits.get(NEARER_HOST), self.loop.time())
                if not should_move:
                    await self._serve(stream, core)
        finally:
            if stream is not None:  # also on cancellation, or the broker would keep waiting
                forking.untrack(stream)
                with anyio.move_on_after(CLOSE_S, shield=True):
                    await stream.aclose()

    def _on_connect_error(self, error: Exception) -> None:
        """Record why an attempt to connect failed, and set `fatal` if no retry can succeed."""
        if isinstance(error, AuthenticationFailed) and isinstance(self.login, Login) and self.login.advice:
            error = AuthenticationFailed(f"{error.message.rstrip('.')}. Note that {self.login.advice}.")
        self._record_error(error)
        if self._failover.is_trying_nearer:  # never fatal: the client returns to its configured addresses
            self._failover.on_nearer_failed()
            return
        # One node's bad certificate must not stop the client, so `Failover` decides about TLS errors. It returns
        # one as fatal only after every address has failed, and otherwise None.
        fatal_tls_error = self._failover.on_failed_attempt(error)
        self.fatal = fatal_tls_error
        if isinstance(error, AuthenticationFailed) and self._may_log_in_later():
            if not self._refusals:
                self._first_refusal_s = self.loop.time()
                if self.incarnation > 0:
                    _logger.warning(
                        "The login was refused, and is retried in case it is renewed: %s", error.message
                    )
            self._refusals += 1
        elif isinstance(error, PlaitError) and not error.retriable and not isinstance(error, TlsFailed):
            self.fatal = error  # any other permanent error is fatal at once: a retry would get the same response
        if isinstance(error, Unavailable) and error.missing_nodes is not None:
            self._no_majority = error

    def _location(self) -> dict[str, Any]:
        """Return the HELLO options that say where the client is."""
        return {OPTION_RACK: self.rack} if self.rack else {}

    def _may_log_in_later(self) -> bool:
        """Return whether to retry a refused login.

        A non-ASCII password gets one more try, without SASLprep. A password file or a token function that has
        worked before may soon have a valid one again.
        """
        login = self.login
        may_be_renewed = login is not None and login.is_renewable and self.incarnation > 0
        if not isinstance(login, Login):
            return may_be_renewed
        has_other_spelling = self._refusals == 0 and not login.password.isascii()
        is_recent = not self._refusals or self.loop.time() - self._first_refusal_s < NEW_PASSWORD_S
        return has_other_spelling or (may_be_renewed and is_recent)

    @contextmanager
    def _connect_timeout(self) -> Iterator[Callable[[], None]]:
        """Time each step separately, so that a silent address fails quickly and a slow one still connects.

        This yields a function that restarts the timeout. The caller calls it before each step.
        """
        has_fallback = self.can_fail_over or self._failover.is_trying_nearer
        base_step_s = FAILOVER_CONNECT_ATTEMPT_S if has_fallback else CONNECT_ATTEMPT_S
        # `patience` doubles with each timeout at this address.
        step_s = base_step_s * self._failover.patience
        is_reconnecting = self.incarnation > 0
        if is_reconnecting:  # a long wait for a dead node would delay recovery
            step_s = min(step_s, CONNECT_ATTEMPT_S)
        end_s = anyio.current_time() + CONNECT_STEPS * step_s

        def next_step() -> None:
            scope.deadline = min(anyio.current_time() + step_s, end_s)

        with anyio.move_on_after(step_s) as scope:
            yield next_step
        # `anyio.fail_after` is unsuitable: it raises nothing if the deadline was moved after the timeout fired.
        if scope.cancelled_caught:
            raise TimeoutError

    async def _handshake(
        self,
        stream: Stream,
        core: ConnectionCore[Callback],
        address: Address,
        exchange: Exchange | None,
        next_step: Callable[[], None],
    ) -> None:
        next_step()
        await stream.send(core.outgoing() or b"")
        while core.welcome is None:
            next_step()
            data = await stream.receive(RECEIVE_BYTES_MAX)
            next_step()  # deriving the password's keys takes time too
            try:
                events = core.feed(data)
            except BadRequest as error:
                raise BadRequest(
                    f"The server at {address[0]}:{address[1]} does not speak Plait's protocol. Use the "
                    "native address of `plait serve`."
                ) from error
            for event in events:
                if isinstance(event, ConnectionEnded):
                    raise event.error
                if isinstance(event, Ok) and exchange is not None:
                    reply = await exchange.step(event.fields)
                    if reply:
                        core.authenticate(reply)
                        await stream.send(core.outgoing() or b"")
        if exchange is not None:
            exchange.finish()
        if not all(map(core.welcome.has, FEATURES_OF_0_5)):
            raise UnsupportedVersion(
                f"The broker at {address[0]}:{address[1]} is older than version 0.5.0. Upgrade it, or use the SDK "
                "and CLI of its own release."
            )
        if self._failover.is_trying_nearer and core.welcome.cluster_id != self._last_cluster_id:
            raise Unavailable(f"The broker at {address[0]}:{address[1]} belongs to another cluster.")
        self._last_cluster_id = core.welcome.cluster_id
        self._check_welcome(core.welcome)  # before listeners see the connection

    def _check_welcome(self, welcome: Welcome) -> None:
        """Let subclasses reject a broker after the handshake by raising PlaitError."""

    async def _serve(self, stream: Stream, core: ConnectionCore[Callback]) -> None:
        transport = self._transport = transport_for(stream)
        try:
            self._on_connect(core)
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._watch, core, tasks.cancel_scope, name="plait client watch")
                tasks.start_soon(self._send_heartbeats, name="plait client heartbeat")
                if isinstance(self.login, TokenLogin) and self.login.is_renewable:
                    tasks.start_soon(self._renew_token, self.login, name="plait client token")
                tasks.start_soon(self._drain, core, tasks.cancel_scope, name="plait client move")
                tasks.start_soon(self._leave_host, name="plait client leave host")
                try:
                    await transport.run(partial(self._on_data, core), partial(self._outgoing, core))
                except ENDED as error:
                    self._record_error(error)
                tasks.cancel_scope.cancel()
        except anyio.get_cancelled_exc_class():
            await self._leave_groups(transport, core)
            raise
        finally:
            self._on_disconnect(core)

    async def _leave_groups(self, transport: Transport, core: ConnectionCore[Callback]) -> None:
        """Leave consumer groups on cancellation, so that they rebalance without waiting for a session timeout."""
        for membership in list(self.memberships):
            membership.abandon()
        data = core.outgoing()
        if data is not None:
            with anyio.move_on_after(FINAL_WRITE_S, shield=True), suppress(*ENDED):
                await transport.send(data)

    def _on_data(self, core: ConnectionCore[Callback], data: bytes) -> None:
        self._last_received_s = self.loop.time()
        for event in core.feed(data):
            if isinstance(event, ResponseReceived):
                self._check_redirect(event.result)
                callback = event.token  # as given to `post`
                callback(event.result)
            elif isinstance(event, Deliver):
                receiver = self.receivers.get(event.tag)
                if receiver is not None:
                    receiver.on_deliver(event)
            elif isinstance(event, ConsumerGone):
                error = event.error()
                self._check_redirect(error)
                receiver = self.receivers.get(event.tag)
                if receiver is not None:
                    receiver.on_gone(error)
            elif isinstance(event, ConnectionEnded):
                raise event.error
            elif isinstance(event, HostIsSlow | NearerHost):
                self._on_move_suggested(event)
            elif isinstance(event, NodeIsStopping):
                self._keep_leases()
            elif isinstance(event, LeasesKept) and event.tag in self.receivers:
                self.receivers[event.tag].on_leases_kept()
        if self._response_received is not None:
            self._response_received.set()

    def _outgoing(self, core: ConnectionCore[Callback]) -> bytes | None:
        while self._cleanups:
            clean_up = self._cleanups.popleft()
            clean_up()
        while self._collectors:
            collectors, self._collectors = self._collectors, {}
            for collect in collectors:
                collect()
        return core.outgoing()

    def _check_redirect(self, reply: Reply) -> None:
        """Start draining the connection if a response redirects to another broker."""
        if isinstance(reply, Ok):
            self._failover.on_success()
        elif (
            isinstance(reply, NotLeader)
            and self.ready
            and self._failover.on_not_leader(reply, anyio.current_time())
        ):
            self._record_error(reply)
            self._keep_leases()  # or the broker would take the end of this connection for a crash
            self._draining.set()

    def _keep_leases(self) -> None:
        for receiver in list(self.receivers.values()):
            receiver.on_connection_ending()

    def _on_move_suggested(self, event: HostIsSlow | NearerHost) -> None:
        """Follow the broker's suggestion of another host, if all consumers can move and `Failover` agrees."""
        if not (self.ready and all(receiver.may_move for receiver in self.receivers.values())):
            return
        if isinstance(event, NearerHost):
            should_move = self._failover.on_nearer_host(event.address, self.loop.time())
        else:
            should_move = self._failover.on_slow_host(self.loop.time())
        if should_move:
            self._move_wanted.set()

    async def _leave_host(self) -> None:
        """Wait until a move is wanted and all consumers have detached, and then start draining."""
        while True:
            await self._move_wanted.wait()
            if await detach_consumers(self.receivers):
                break
            self._move_wanted = new_event()  # the move is called off, so wait for the next suggestion
        self._drain_s = SLOW_DRAIN_S
        self._draining.set()

    async def _drain(self, core: ConnectionCore[Callback], scope: anyio.CancelScope) -> None:
        """Wait for a redirect or a move, then disconnect once in-flight requests finish or `_drain_s` passes."""
        await self._draining.wait()
        with anyio.move_on_after(self._drain_s):
            while core.pending_short:  # long polls are not waited for
                self._response_received = new_event()
                await self._response_received.wait()
        scope.cancel()

    async def _watch(self, core: ConnectionCore[Callback], scope: anyio.CancelScope) -> None:
        """Ping a broker that has gone quiet, and end the connection if it stays silent."""
        quiet_s, dead_s = (FAILOVER_QUIET_S, FAILOVER_DEAD_S) if self.can_fail_over else (QUIET_S, DEAD_S)
        while True:
            received_s = self._last_received_s
            await anyio.sleep(max(0.0, received_s + quiet_s - anyio.current_time()))
            if self._last_received_s == received_s:  # nothing has arrived during the sleep
                self.post(Ping(), ignore_reply)
                await anyio.sleep(dead_s - quiet_s)
                if self._last_received_s == received_s:
                    self._record_error(TimedOut(f"the broker has been silent for {dead_s:g} s"))
                    scope.cancel()
                    return

    async def _send_heartbeats(self) -> None:
        """Ping the broker regularly, so that it does not time out a client that only receives."""
        timeout_ms = self.welcome.limits.get("heartbeat_timeout_ms") if self.welcome is not None else None
        if not isinstance(timeout_ms, int) or timeout_ms <= 0:
            return
        while True:
            await anyio.sleep(timeout_ms / 1_000 / PINGS_PER_TIMEOUT)
            self.post(Ping(), ignore_reply)

    async def _renew_token(self, login: TokenLogin) -> None:
        """Renew the token whenever half of its remaining lifetime has passed.

        Otherwise the broker may close the connection at its expiry, which requeues all unacknowledged messages.
        """
        lifetime_ms = self.welcome.limits.get("token_lifetime_ms") if self.welcome is not None else None
        while lifetime_ms:
            lifetime_ms /= 2  # sleep for one half; the other half remains if the renewal fails
            await anyio.sleep(max(RENEW_S_MIN, lifetime_ms / 1_000))
            with suppress(PlaitError):
                renewed = await self.request(partial(RenewToken, await login.get()), Described)
                lifetime_ms = renewed.description["token_lifetime_ms"]

    def _on_connect(self, core: ConnectionCore[Callback]) -> None:
        assert core.welcome is not None, "connected without a WELCOME"
        self._core = core
        self._draining = new_event()
        self._drain_s = DRAIN_S
        self._move_wanted = new_event()
        self._failover.on_connect(core.welcome.node_id, anyio.current_time())
        self.welcome = core.welcome
        self.incarnation += 1
        self._last_received_s = anyio.current_time()
        self._last_error = None
        up, self._up = self._up, Future()
        up.resolve(None)
        for listener in list(self.listeners):
            listener.on_connect()
        self.declarations.start_sending()

    def _on_disconnect(self, core: ConnectionCore[Callback]) -> None:
        self._core = None
        self._transport = None
        self._response_received = None
        self._down_since_s = anyio.current_time()
        lost = OutcomeUnknown(
            "The connection was lost before the response arrived: the request may or may not have been "
            "carried out."
        )
        self.declarations.stop_sending()
        # The callbacks below may post new requests. `post` puts those in `unsent`, and they are failed last.
        unsent = self._unsent = deque()
        for callback in core.lost():
            callback(lost)
        for listener in list(self.listeners):
            listener.on_disconnect()
        collectors, self._collectors = self._collectors, {}
        for collect in collectors:
            collect()
        while unsent:
            callback = unsent.popleft()
            callback(Unavailable("The connection was lost before the request was sent; nothing was done."))
        self._unsent = None
        # If the outage lasts until the deadline, the calls that wait for the connection must wake and fail.
        if math.isfinite(self.deadline_s):
            self.timers.call_later(self.deadline_s, self._wake_waiters)

    def _wake_waiters(self) -> None:
        """If still disconnected, repeat `on_disconnect`, so that waiting listeners wake and see `outage_error`."""
        if not self.up:
            for listener in list(self.listeners):
                listener.on_disconnect()

    def _record_error(self, error: Exception) -> None:
        """Record the cause of a disconnect, preferring the broker's error to the EOF that follows it."""
        if isinstance(error, TimeoutError):
            error = TimedOut("the connection attempt timed out")
        elif isinstance(error, anyio.EndOfStream | anyio.BrokenResourceError):
            error = self._last_error or Unavailable("the connection was closed by the other side")
        self._last_error = error


def _spawn_unset(run: Callable[[], Coroutine[Any, Any, None]]) -> None:
    raise AssertionError("Connection.spawn is not set")


def closed_error() -> Closed:
    return Closed("The client is closed; nothing was done. Use it before `close` or the end of its block.")


def _complete(future: Future[Ok], reply: Reply) -> None:
    if isinstance(reply, Ok):
        future.resolve(reply)
    else:
        future.reject(reply)


def _timeout_error(waited_s: float, read_only: bool, cause: str) -> PlaitError:
    if read_only:
        return TimedOut(f"No response within {waited_s:g} s{cause}. Retry, or increase `deadline_s`.")
    return OutcomeUnknown(
        f"No response within {waited_s:g} s{cause}: the request may or may not have been carried out."
    )


def ignore_reply(reply: Reply) -> None:
    """Discard a response."""
