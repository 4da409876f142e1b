"""AMQP state of one connection, without I/O: its channels, backpressure, heartbeats and closing.

The driver (gateways/common/connection.py) does the I/O. Input is slowed in two separate ways:

- A publish that exceeds the client's quota is *deferred*: it waits in a `QuotaPause` until it may run.
- `reading_paused` stops all commands. `_adjust` lists the reasons, such as too much memory in use.

There are three ways to close with an error:

- `finish` first lets the received commands take effect.
- `fail` drops them, but waits until the client's messages are requeued.
- `end` drops them too, and sends connection.close without waiting for the requeue.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Any, Protocol, TypeVar, cast

import trio

from cluster.admission.input_budget import HeldInput
from gateways.amqp import frames, methods
from gateways.amqp.blocked_notices import BlockedNotices
from gateways.amqp.client_info import ClientInfo
from gateways.amqp.codec import Method, encode_method
from gateways.amqp.errors import AmqpError, Code, translate
from gateways.amqp.limits import (
    CHANNELS_MAX,
    FINISH_S,
    FRAME_BYTES_MAX,
    HELD_BYTES_MAX,
    LOGIN_BYTES_MAX,
    RESPONSE_BYTES_MAX,
    STALLED_BYTES_MAX,
    TICK_S,
)
from gateways.amqp.other_protocols import refusal
from gateways.amqp.parser import Command, CommandParser
from gateways.amqp.throttle import IMPATIENT_CLIENT, OVERFLOW_BYTES_PER_TICK, Parsed, Throttle
from gateways.common.limits import ListenerLimits
from gateways.common.quota_pause import FULL_POLL_MS, QuotaPause
from gateways.common.session import Driver
from gateways.common.write_buffer import WriteBuffer
from node.broker import Broker, BrokerSession
from plait.wire import Buffer
from plait.wire.errors import AuthenticationFailed, PlaitError, TimedOut, Unavailable
from replication.runtime.environment import Environment
from replication.runtime.promise import Promise, all_of

PROTOCOL_HEADERS = (frames.PROTOCOL_HEADER, b"AMQP\1\1\0\x09")  # AMQP 0-9-1 and 0-9


class SessionChannel(Protocol):
    """What a session calls on its channels. `Channel` documents the methods."""

    number: int
    released: Promise[None]

    def receive(self, command: Command, size_bytes: int) -> None: ...
    def set_delivering(self, delivering: bool) -> None: ...
    def drain(self) -> Promise[None]: ...
    def release(self) -> None: ...


class SessionState:
    """A feature's state on one connection, created by `Session.state` on first use."""

    def __init__(self, session: Session) -> None:
        self.session = session

    def close(self) -> Promise[Any] | None:
        """Release everything, after the channels have closed. close-ok waits for the returned promise."""
        return None


S = TypeVar("S", bound=SessionState)
M = TypeVar("M", bound=Method)


class Session:
    """Implements `gateways.common.session.Session`. `client` identifies the connection to the broker."""

    __slots__ = (
        "_awaited_messages",
        "_channels",
        "_client_left",
        "_commands",
        "_draining",
        "_driver",
        "_exclusive",
        "_failure",
        "_finishing",
        "_finishing_elapsed_s",
        "_header",
        "_held",
        "_held_bytes",
        "_input_ended",
        "_is_flushing",
        "_is_stalled",
        "_new_channel",
        "_output_bytes_max",
        "_parse_error",
        "_parser",
        "_quota_pause",
        "_released",
        "_since_heartbeat_s",
        "_start_handshake",
        "_states",
        "_throttle",
        "blocked_notices",
        "broker",
        "bytes_received",
        "certificate_names",
        "channel_max",
        "client",
        "client_info",
        "closing",
        "delivering",
        "env",
        "established",
        "frame_max",
        "handshake_step",
        "has_confirmed_close",
        "heartbeat_timeout_s",
        "limits",
        "login",
        "node",
        "reading_paused",
        "refused_protocol",
        "throttle_ms",
        "transaction_bytes",
        "write_buffer",
    )

    broker: BrokerSession
    """Set when the connection opens."""

    def __init__(
        self,
        env: Environment,
        node: Broker,
        limits: ListenerLimits,
        client: str,
        driver: Driver,
        start_handshake: Callable[[Session], None],
        new_channel: Callable[[Session, int], SessionChannel],
    ) -> None:
        self.env = env
        self.node = node
        """For the handshake and the connection's lifecycle. Methods use `broker`, which checks permissions."""
        self.client = client
        self.limits = limits
        self.refused_protocol = ""  # the protocol of a client whose header was refused, for the log
        self.login = node.auth.new_login(driver.peer_host(), self._on_login_revoked, "amqp")
        self.certificate_names = driver.certificate_names()
        self.handshake_step: Callable[[Session, int, Command], None] | None = None
        """Takes the next command of the handshake, with its channel number. None before the protocol header."""
        self.client_info = ClientInfo()
        self.channel_max = CHANNELS_MAX
        self.frame_max = FRAME_BYTES_MAX
        self.blocked_notices = BlockedNotices(self.client_info, self.send)
        self.delivering = True
        """False while the write buffer is full or the connection is closing."""
        self.transaction_bytes = 0  # held by the open transactions of all channels
        self.established = False
        self.closing = False
        self.reading_paused = False
        self.has_confirmed_close = False  # whether the broker has sent connection.close-ok
        self.throttle_ms = 0  # how long the driver must stop reading
        self.bytes_received = 0
        self.heartbeat_timeout_s = 0.0  # how long the client may be silent: twice the negotiated timeout
        self.write_buffer = WriteBuffer(
            limits.outbox_bytes_high, limits.outbox_bytes_low, driver.output_ready, self._adjust, self._adjust
        )
        self._driver = driver
        self._start_handshake = start_handshake
        self._new_channel = new_channel
        self._header = b""
        self._parser = CommandParser(node.limits.max_record_bytes)
        self._commands: deque[Parsed] = deque()
        self._quota_pause: QuotaPause[Parsed] = QuotaPause(node, self.proceed)
        """Holds the deferred publishes while the client is over its quota."""
        self._throttle: Throttle | None = None
        """Chooses which commands run and which are deferred. None until the client first exceeds its quota."""
        self._client_left = False
        self._input_ended = False
        self._is_flushing = False  # while set, commands run even if reading is paused
        self._parse_error: AmqpError | None = None  # reported after the commands that precede it
        self._channels: dict[int, SessionChannel] = {}
        self._states: dict[type[SessionState], SessionState] = {}
        self._awaited_messages = 0  # how many messages `pause_until` is waiting for
        self._held_bytes = 0
        """The size of the waiting commands and uncommitted publishes."""
        self._held = HeldInput(node.pressure.input, HELD_BYTES_MAX)
        """Checks `_held_bytes` against the memory limits. Its `update` returns True if reading must stop."""
        self._is_stalled = False
        """Whether no held input was released since `tick` found over half of HELD_BYTES_MAX held."""
        self._output_bytes_max = 0  # the size of a full write buffer above which reading pauses
        self._exclusive: trio.CancelScope | None = None
        """Set while a handler of `run_exclusively` runs."""
        self._draining = False  # whether reading and deliveries have stopped for good, before a close
        self._failure: methods.ConnectionClose | None = None  # the connection.close that `fail` has prepared
        self._finishing: Exception | None = None
        """The error with which the connection closes, at the latest after FINISH_S."""
        self._finishing_elapsed_s = 0.0
        self._released = False
        self._since_heartbeat_s = 0.0

    # called by the driver

    @property
    def buffered_bytes(self) -> int:
        return self._parser.pending_bytes

    @property
    def has_requests(self) -> bool:
        # A parse error is reported last, so it counts as waiting input only once no publish is deferred.
        return bool(self._commands) or (self._parse_error is not None and not self._quota_pause.deferred)

    @property
    def mid_frame(self) -> bool:
        return not self.reading_paused and self._parser.pending_bytes > 0

    def receive(self, data: Buffer) -> None:
        if self.closing or self._failure is not None:
            return
        self.bytes_received += len(data)
        try:
            if not self.established:
                data = self._receive_before_open(bytes(data))
            self._parser.frame_max = self.frame_max
            if self._parse_error is None:
                self._parser.parse(bytes(data), self._commands)
        except Exception as error:  # `explain` logs a bug, which closes only this connection
            self._parse_error = self.explain(error)
        self.proceed()
        if self.write_buffer.full:
            self._adjust()

    def proceed(self) -> None:
        commands = self._commands
        channels = self._channels
        pause = self._quota_pause
        while commands or pause.deferred:
            if self.reading_paused and not self._is_flushing:
                break
            parsed = commands.popleft() if self._throttle is None else self._throttle.next(commands)
            if parsed is None:
                break
            channel_number, command, size_bytes = parsed
            channel = channels.get(channel_number)
            # A channel.open for a channel that is already open goes on to `_open_channel`, which refuses it.
            if channel is not None and type(command) is not methods.ChannelOpen:
                channel.receive(command, size_bytes)
                continue
            try:
                self._connection_command(channel_number, command)
            except Exception as error:  # `explain` logs a bug, which closes only this connection
                # A command that is not a `Method` is a publish with its content.
                self.fail(error, type(command) if isinstance(command, Method) else methods.BasicPublish)
        if pause.deferred:
            # While no more commands can be deferred, the driver stops reading and asks again at this interval.
            self.throttle_ms = FULL_POLL_MS if pause.is_full else 0
        elif self._parse_error is not None and not commands:
            self.fail(self._parse_error)
        elif self._input_ended and not (commands or self.closing):
            self._drain(self.disconnect)

    def outlives_client(self) -> bool:
        """Handle a failed write, which shows that the client is gone. Return whether the session stays open.

        It stays open if the client has ever exceeded a quota, because deferred publishes must not be lost. It
        then stops delivering, but goes on processing its input.
        """
        if self._throttle is not None:
            self._client_left = True
            self._adjust()
        return self._client_left

    def end_input(self) -> bool:
        """Handle the client's EOF. Return whether the session stays open, by the same rule as for a failed write.

        If it does, it disconnects by itself once the remaining commands have taken effect.
        """
        if self.outlives_client():
            self._input_ended = True
            self.heartbeat_timeout_s = 0
            self.proceed()
        return self._input_ended

    def tick(self) -> None:
        """Send heartbeats, adjust the limits on input, and time out `finish` and `fail`. Runs every TICK_S."""
        if self._finishing is not None:
            self._finishing_elapsed_s += TICK_S
            if self._finishing_elapsed_s > FINISH_S:
                self.end(self._finishing)
        # Celery's client drops messages if the broker stops reading, so let it exceed its quota a little.
        if (
            self._throttle is not None
            and self.client_info.product == IMPATIENT_CLIENT
            and self._quota_pause.is_full
        ):
            self._throttle.overflow_bytes = OVERFLOW_BYTES_PER_TICK
            self.proceed()
        # Publishes to one unresponsive queue could fill the connection's memory limit, and so stop its publishes
        # to all other queues. The limit is therefore raised if a whole tick passes in which much input is held
        # and none is released. A blocked connection keeps the normal limit.
        if self.blocked_notices.is_blocked or self._held_bytes <= HELD_BYTES_MAX // 2:
            self._held.size_bytes_max = HELD_BYTES_MAX
            self._is_stalled = False
        elif not self._is_stalled:  # start watching: `unhold` clears the flag as soon as any input is released
            self._is_stalled = True
        else:  # nothing was released since the previous tick
            self._held.size_bytes_max = STALLED_BYTES_MAX
            self._adjust()
        self._since_heartbeat_s += TICK_S
        negotiated_timeout_s = self.heartbeat_timeout_s / 2
        interval_s = negotiated_timeout_s / 2  # send two heartbeats per timeout
        if self.established and interval_s > 0 and self._since_heartbeat_s >= interval_s:
            self._since_heartbeat_s = 0.0
            if not (self.closing or self.write_buffer.size_bytes):
                self.write_buffer.append([frames.HEARTBEAT_FRAME])

    def send_heartbeat(self) -> None:
        """Do nothing. The driver calls this while reading is paused, but `tick` sends heartbeats then too."""

    def is_over_quota(self) -> bool:
        return self._quota_pause.until_ns > 0

    def take_throttle_ms(self) -> int:
        """Return `throttle_ms` and reset it. It stays at FULL_POLL_MS while no more commands can be deferred."""
        throttle_ms = self.throttle_ms
        self.throttle_ms = FULL_POLL_MS if self._quota_pause.is_full else 0
        return throttle_ms

    def finish(self, error: PlaitError) -> None:
        """Close with an error once the received commands have taken effect, or after FINISH_S at the latest."""
        self._finishing = error
        if self._throttle is not None and self._quota_pause.deferred:
            # Run all deferred publishes in spite of the quota, or they would be lost.
            self._throttle.overflow_bytes = math.inf
            self._is_flushing = True
            self.proceed()
            self._is_flushing = False
        self._drain(lambda: self.end(error))

    def end(self, error: Exception) -> None:
        """Close with an error at once, unless it is a timeout and publishes are still deferred."""
        # A timeout must not lose those publishes. Treat it as an EOF, which disconnects once they have run.
        if isinstance(error, TimedOut) and self._quota_pause.deferred:
            disconnects_later = self.end_input()
            if disconnects_later:
                return
        self.fail(error)
        # `fail` would send connection.close only after the requeue. Send it now; a second send does nothing.
        self._send_close()

    def close(self) -> None:
        """Drop all input and release the client's resources in the broker, without sending connection.close."""
        self.closing = True
        self._commands.clear()
        self._quota_pause.clear()
        self._parse_error = None
        self._parser = CommandParser(0)  # frees the buffered input; nothing more is parsed
        if self._exclusive is not None:
            self._exclusive.cancel()
        self._release()

    # called by channels and handlers

    def state(self, kind: type[S]) -> S:
        state = self._states.get(kind)
        if state is None:
            state = self._states[kind] = kind(self)
        return cast(S, state)

    def channels(self) -> list[SessionChannel]:
        return list(self._channels.values())

    def send(self, method: Method, channel: int = 0) -> None:
        # After `fail`, the only method that is still sent is the connection.close with the error.
        if not self.closing and (self._failure is None or method is self._failure):
            self.write_buffer.append([frames.frame(frames.METHOD, channel, encode_method(method))])

    def explain(self, error: Exception) -> AmqpError:
        """Translate an exception for the client, and log it if it is unexpected."""
        if isinstance(error, AmqpError):
            return error
        if isinstance(error, PlaitError):
            return translate(self.broker.names.error(error) if self.established else error)
        self._driver.on_internal_error(error)
        return AmqpError(Code.INTERNAL_ERROR, "the broker failed on this connection; its log has the details")

    def fail(self, error: Exception, method: type[Method] | None = None) -> None:
        """Close the connection with an error, which the client gets once its messages are requeued."""
        failure = self.explain(error)
        if self._failure is None:
            class_id, method_id = method.ID if method else (0, 0)
            self._failure = methods.ConnectionClose(failure.code, failure.text, class_id, method_id)
            self._finishing = failure
            self._draining = True
            self.reading_paused = True
            self._commands.clear()
            self._quota_pause.clear()
            self._parse_error = None
            self._release().then(self._send_close)

    def disconnect(self) -> None:
        """Flush the output and close the socket."""
        if not self.closing:
            self.close()
            self._driver.session_closing()

    def forget(self, channel: SessionChannel) -> None:
        """Free the number of a closed channel."""
        if self._channels.get(channel.number) is channel:
            del self._channels[channel.number]

    def slow_down(self, duration_ms: int) -> None:
        """Start no publishes for a while."""
        self._throttle = self._throttle or Throttle(self._quota_pause)
        self._quota_pause.extend(duration_ms)

    def abort(self) -> None:
        self._driver.abort()

    def hold(self, size_bytes: int) -> None:
        """Count memory against the connection, which stops reading when it holds too much."""
        self._held_bytes += size_bytes
        if self._held.update(self._held_bytes):  # over the connection's or the node's limit
            self.reading_paused = True

    def unhold(self, size_bytes: int) -> None:
        self._held_bytes -= size_bytes
        self._is_stalled = False
        self._held.update(self._held_bytes)
        if self.reading_paused and self._held_bytes <= HELD_BYTES_MAX // 2:
            self._adjust()

    def pause_until(self, message: Promise[Any]) -> None:
        """Stop reading until a message that the broker holds back is done."""
        self._awaited_messages += 1
        self.reading_paused = True
        message.then(self._on_held_back_message_done)

    def _on_held_back_message_done(self, _: Promise[Any]) -> None:
        self._awaited_messages -= 1
        self._adjust()

    def run_exclusively(self, handler: Callable[[Session, M], Awaitable[None]], method: M) -> None:
        """Run an async handler of a connection method. No input is processed meanwhile."""

        async def run(scope: trio.CancelScope) -> None:
            with scope:
                try:
                    await handler(self, method)
                except Exception as error:  # `explain` logs a bug, which closes only this connection
                    self.fail(error, type(method))
            self._exclusive = None
            self._adjust()

        self._exclusive = trio.CancelScope()
        self.reading_paused = True
        self.node.tasks.spawn("amqp login", run, self._exclusive)

    def _receive_before_open(self, data: bytes) -> bytes:
        """Check the input of a connection that is not open yet, and return what follows the protocol header."""
        if self.bytes_received > LOGIN_BYTES_MAX:
            self.login.refuse_size(LOGIN_BYTES_MAX)
            raise AmqpError(Code.FRAME_ERROR, f"more than {LOGIN_BYTES_MAX} bytes came before connection.open")
        if self.handshake_step is not None:
            return data
        size = len(frames.PROTOCOL_HEADER)
        received = self._header + data
        self._header = received[:size]
        if self._header in PROTOCOL_HEADERS:
            self._start_handshake(self)
            return received[size:]
        if len(self._header) == size:
            self.refused_protocol, response = refusal(self._header)
            self.write_buffer.append([response])
            self.disconnect()
        return b""

    def _connection_command(self, channel_number: int, command: Command) -> None:
        if channel_number == 0 and isinstance(command, methods.ConnectionClose):
            self._drain(lambda: self._release().then(self._send_close))
        elif not self.established:
            assert self.handshake_step is not None, "commands follow the protocol header"
            self.handshake_step(self, channel_number, command)
        elif channel_number != 0:
            self._open_channel(channel_number, command)
        elif isinstance(command, methods.ConnectionUpdateSecret):
            self.run_exclusively(Session._update_secret, command)
        elif not isinstance(command, methods.ConnectionBlocked | methods.ConnectionUnblocked):
            # A client's own blocked and unblocked notices are ignored. Anything else on channel 0 is an error.
            raise AmqpError(Code.CHANNEL_ERROR, "unexpected method in connection state running")

    async def _update_secret(self, method: methods.ConnectionUpdateSecret) -> None:
        """Renew a token. Any other login ignores the secret, as RabbitMQ does for its own users."""
        try:
            if self.login.has_token:
                await self.login.check_token(method.new_secret.decode(errors="replace"))
        except AuthenticationFailed as error:
            raise AmqpError(Code.NOT_ALLOWED, f"New secret was refused: {error.message}") from None
        self.send(methods.ConnectionUpdateSecretOk())

    def _open_channel(self, number: int, command: Command) -> None:
        if isinstance(command, methods.ChannelCloseOk):
            return  # both sides closed at once
        if not isinstance(command, methods.ChannelOpen):
            raise AmqpError(Code.CHANNEL_ERROR, "expected 'channel.open'")
        if number in self._channels:
            raise AmqpError(Code.CHANNEL_ERROR, "second 'channel.open' seen")
        if len(self._channels) >= self.channel_max:
            raise AmqpError(
                Code.NOT_ALLOWED,
                f"number of channels opened ({len(self._channels)}) has reached the negotiated channel_max "
                f"({self.channel_max})",
            )
        self._channels[number] = self._new_channel(self, number)
        self.send(methods.ChannelOpenOk(), number)

    def _adjust(self) -> None:
        """Pause or resume deliveries and reading."""
        if self.closing:
            return
        delivering = not (self.write_buffer.full or self._draining or self._client_left)
        if delivering != self.delivering:
            self.delivering = delivering
            # Deliveries stop at a full buffer, but reading goes on until responses add RESPONSE_BYTES_MAX to it.
            self._output_bytes_max = self.write_buffer.size_bytes + RESPONSE_BYTES_MAX
            for channel in list(self._channels.values()):
                try:
                    channel.set_delivering(self.delivering)
                except Exception as error:  # this may run in the broker's task, which a gateway bug must not stop
                    self.fail(error)
        has_too_much_output = self.write_buffer.full and self.write_buffer.size_bytes > self._output_bytes_max
        must_wait_for_broker = self._awaited_messages > 0 or self._held.update(self._held_bytes)
        self.reading_paused = (
            has_too_much_output or must_wait_for_broker or self._draining or self._exclusive is not None
        )
        if not self.reading_paused:
            self._driver.reading_resumed()
            if self._quota_pause.deferred:
                # The deferred publishes need a call of `proceed`, which a driver that waits for input does not
                # make. A `QuotaPause` calls `proceed` whenever it ends, so start one of 0 ms.
                self._quota_pause.extend(0)

    def _drain(self, then: Callable[[], None]) -> None:
        """Stop reading and delivering, and call `then` once the commands received so far have taken effect."""
        if not self._draining:
            self._draining = True
            self._adjust()
            all_of([channel.drain() for channel in list(self._channels.values())]).then(lambda _: then())

    def _send_close(self, _: object = None) -> None:
        self.send(self._failure or methods.ConnectionCloseOk())
        self.has_confirmed_close = self._failure is None
        self.disconnect()

    def _release(self) -> Promise[None]:
        """Close the channels, states and login. Only the first call's promise waits for that to complete."""
        closing: list[Promise[Any] | None] = []
        if not self._released:
            self._released = True
            for channel in list(self._channels.values()):
                channel.release()
                closing.append(channel.released)
            closing += [state.close() for state in self._states.values()]
            self._channels.clear()
            self.login.close()
            if self.established:
                self.broker.close()
        return all_of(closing)

    def _on_login_revoked(self, reason: str) -> None:
        self.finish(Unavailable(f"{reason}; connect and log in again"))
