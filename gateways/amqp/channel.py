"""One channel: runs its methods in order, and closes it.

A handler is `handler(channel, method)`, plain or async. While an async handler runs, later commands of the channel
wait; it is cancelled if the channel fails or the client disconnects. A handler raises AmqpError or PlaitError to
close the channel or the connection.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, TypeVar, cast

import trio

from gateways.amqp import frames, methods
from gateways.amqp.codec import Method, encode_method, name_of
from gateways.amqp.errors import AmqpError, Code
from gateways.amqp.limits import FINISH_S
from gateways.amqp.parser import Command, Publish
from gateways.amqp.scope import Scope
from gateways.amqp.session import Session
from replication.runtime.promise import Promise, all_of
from replication.runtime.task_pool import scope_for_work

Handlers = Mapping[type[Any], Callable[["Channel", Any], Awaitable[None] | None]]


class _Drain(Method, frozen=True):
    """A marker in a channel's sequence of commands."""

    reached: Promise[None]


_PIPELINED = frozenset((Publish, methods.BasicAck, methods.BasicNack, methods.BasicReject))
"""Commands that do not wait for earlier publishes and acknowledgements to commit."""
_USES_MESSAGES = frozenset(
    (methods.BasicCancel, methods.BasicConsume, methods.BasicGet, methods.QueueDelete, methods.QueuePurge)
)
"""Commands that wait for both. The rest give acknowledgements FINISH_S, since a queue may be unavailable."""
_USES_NO_QUEUE = frozenset(
    (methods.AccessRequest, methods.BasicQos, methods.BasicRecover, methods.ChannelFlow, methods.ExchangeDeclare)
)
"""Commands that give publishes only FINISH_S too."""


class ChannelState:
    """A feature's state on one channel, created by `Channel.state` on first use."""

    tracks_publishes = False

    def __init__(self, channel: Channel) -> None:
        self.channel = channel

    def in_flight(self) -> Promise[Any] | None:
        """Return a promise to wait for before the next synchronous method or a graceful close, if there is one."""
        return None

    def pause(self) -> None:
        """Stop delivering, because `Session.delivering` became false."""

    def resume(self) -> None:
        """Deliver again."""

    def close(self) -> Promise[Any] | None:
        """Release everything. close-ok waits for the returned promise."""
        return None


S = TypeVar("S", bound=ChannelState)


class Channel(Scope):
    """Implements `SessionChannel`."""

    __slots__ = (
        "_backlog",
        "_handlers",
        "_overdue",
        "_running",
        "_states",
        "closed",
        "last_queue",
        "number",
        "released",
        "session",
        "transactional",
    )

    def __init__(self, handlers: Handlers, session: Session, number: int) -> None:
        super().__init__(session.broker, session.client, session.client_info.virtual_host)
        self.session = session
        self.number = number
        self.closed = False
        self.released: Promise[None] = Promise()
        """Resolves when the channel has closed and its states have released everything, or `release` gave up."""
        self.last_queue = ""
        """The queue most recently declared on this channel."""
        self.transactional = False
        """Whether the client has sent tx.select."""
        self._handlers = handlers
        self._states: dict[type[ChannelState], ChannelState] = {}
        self._backlog: deque[tuple[Command, int]] | None = None
        """The commands that wait for a running handler. None if no handler is running."""
        self._running: trio.CancelScope | None = None
        self._overdue: Promise[Any] | None = None
        """What a command last gave up waiting for."""

    # called by handlers

    def state(self, kind: type[S]) -> S:
        state = self._states.get(kind)
        if state is None:
            state = self._states[kind] = kind(self)
        return cast(S, state)

    def existing_state(self, kind: type[S]) -> S | None:
        return cast("S | None", self._states.get(kind))

    def queue_name(self, name: str) -> str:
        """Resolve a queue name in a method, where an empty one means the last queue declared."""
        if not (name or self.last_queue):
            raise AmqpError(Code.NOT_FOUND, "no previously declared queue")
        return name.replace("\r", "").replace("\n", "") or self.last_queue

    def send(self, method: Method) -> None:
        self.write([frames.frame(frames.METHOD, self.number, encode_method(method))])

    def send_content(self, method: Method, properties: bytes, body: bytes) -> None:
        self.send(method)
        self.write([frames.content(self.number, properties, body, self.session.frame_max)])

    def write(self, encoded: list[bytes]) -> None:
        """Send encoded frames, unless the channel has closed."""
        if not self.closed:
            self.session.write_buffer.append(encoded)

    def fail(self, error: Exception, method: type[Method] | None = None) -> None:
        """Close the channel or the connection because of `error`. Callbacks use this instead of raising.

        As in RabbitMQ, the client is told once its messages are requeued. An unavailable queue delays that by
        FINISH_S at most.
        """
        if self.closed:
            return
        failure = self.session.explain(error)
        if failure.closes_connection:
            self.session.fail(failure, method)
            return
        close = methods.ChannelClose(failure.code, failure.text, *(method.ID if method else (0, 0)))
        self.released.then(lambda _: self.session.send(close, self.number))
        self.release(hurry=True)

    async def wait_in_flight(self, only_publishes: bool = False) -> None:
        """Wait until the publishes and acknowledgements so far have committed or failed."""
        while (promise := self._in_flight(only_publishes)) is not None:
            await all_of([promise]).wait()

    # called by the session

    def receive(self, command: Command, size_bytes: int) -> None:
        if self.closed:
            self._receive_closed(command)
        elif self._backlog is not None:
            self._backlog.append((command, size_bytes))
            self.session.hold(size_bytes)
        elif (work := self._start(command)) is not None:
            self._backlog = deque()
            self.session.node.tasks.spawn("amqp channel", self._run, command, work)

    def drain(self) -> Promise[None]:
        """Return a promise that resolves when the commands received so far have taken effect or failed."""
        marker = _Drain(Promise())
        self.released.then(marker.reached.complete_from)
        self.receive(marker, 0)
        return marker.reached

    def set_delivering(self, delivering: bool) -> None:
        for state in list(self._states.values()):
            if delivering:
                state.resume()
            else:
                state.pause()

    def release(self, hurry: bool = False) -> None:
        """Stop the running handler, discard waiting commands and close the states. Idempotent.

        With `hurry`, or if a queue is known to be unavailable, `released` takes FINISH_S at most.
        """
        if self.closed:
            return
        self.closed = True
        if self._running is not None:
            self._running.cancel()
        backlog, self._backlog = self._backlog or (), None
        closing = [state.close() for state in list(self._states.values())]
        self._states.clear()
        all_of(closing).then(lambda _: self.released.resolve(None))
        if (hurry or self._is_overdue()) and not self.released.done:
            self.session.node.tasks.spawn("amqp channel close", self._limit_release)
        for command, size_bytes in backlog:
            self.session.unhold(size_bytes)
            if isinstance(command, methods.ChannelClose):
                self._receive_closed(command)

    async def _limit_release(self) -> None:
        with trio.move_on_after(FINISH_S):
            await self.released.wait()
        self.released.resolve(None)

    def _receive_closed(self, command: Command) -> None:
        """Ignore everything except the end of the close handshake."""
        if isinstance(command, methods.ChannelCloseOk):
            self.session.forget(self)
        elif isinstance(command, methods.ChannelClose):  # both sides closed at once
            self.released.then(lambda _: self.session.send(methods.ChannelCloseOk(), self.number))

    def _start(self, command: Command) -> Awaitable[None] | None:
        """Run a command, and return the rest of its work if it has to wait."""
        try:
            is_get = type(command) is methods.BasicGet  # its handler waits for the acknowledgements
            if type(command) not in _PIPELINED and self._in_flight(only_publishes=is_get) is not None:
                return self._after_in_flight(command)
            return self._handle(command)
        except Exception as error:  # `explain` logs a bug, which closes only this connection
            self._fail_command(error, command)
            return None

    def _handle(self, command: Command) -> Awaitable[None] | None:
        handler = self._handlers.get(type(command))
        if handler is None:
            raise AmqpError(Code.COMMAND_INVALID, f"unexpected method '{name_of(_method_of(command))}'")
        return handler(self, command)

    async def _after_in_flight(self, command: Command) -> None:
        try:
            if type(command) not in _USES_NO_QUEUE:
                await self.wait_in_flight(only_publishes=type(command) not in _USES_MESSAGES)
            await self._wait_briefly()
        finally:
            if self.closed:
                self._receive_closed(command)
        if not self.closed and (work := self._handle(command)) is not None:
            await work

    async def _wait_briefly(self) -> None:
        if not self._is_overdue():
            with trio.move_on_after(FINISH_S):
                await self.wait_in_flight()
            self._overdue = self._in_flight()

    def _is_overdue(self) -> bool:
        return self._overdue is not None and not self._overdue.done

    async def _run(self, command: Command, work: Awaitable[None] | None) -> None:
        try:
            with scope_for_work() as self._running:
                if self.closed:
                    self._running.cancel()
                while work is not None:
                    try:
                        await work
                    except Exception as error:  # `explain` logs a bug, which closes only this connection
                        self._fail_command(error, command)
                    work = None
                    with self.session.env.turn:
                        while work is None and self._backlog:
                            command, size_bytes = self._backlog.popleft()
                            work = self._start(command)
                            self.session.unhold(size_bytes)
        finally:
            self._on_idle()

    def _on_idle(self) -> None:
        self._backlog = self._running = None
        if self._states and self.closed:  # a handler that was about to finish used the closed channel
            for state in self._states.values():
                state.close()

    def _fail_command(self, error: Exception, command: Command) -> None:
        self.fail(error, _method_of(command))

    def _in_flight(self, only_publishes: bool = False) -> Promise[Any] | None:
        for state in self._states.values():
            promise = state.in_flight() if state.tracks_publishes or not only_publishes else None
            if promise is not None and not promise.done:
                return promise
        return None


def _method_of(command: Command) -> type[Method]:
    return methods.BasicPublish if isinstance(command, Publish) else type(command)


def _close(channel: Channel, _: methods.ChannelClose) -> None:
    def reply(_: Promise[None]) -> None:
        channel.session.forget(channel)
        channel.session.send(methods.ChannelCloseOk(), channel.number)

    channel.release()
    channel.released.then(reply)


def _flow(channel: Channel, method: methods.ChannelFlow) -> None:
    if not method.active:
        raise AmqpError(Code.NOT_IMPLEMENTED, "active=false")
    channel.send(methods.ChannelFlowOk(True))


HANDLERS: Handlers = {
    _Drain: lambda _, marker: marker.reached.resolve(None),
    methods.ChannelClose: _close,
    methods.ChannelFlow: _flow,
    methods.AccessRequest: lambda channel, _: channel.send(methods.AccessRequestOk(1)),
}
