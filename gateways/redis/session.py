"""Redis state of one connection, without I/O: dispatch and reply order.

Input moves through three queues: `_unparsed` (bytes that were read ahead), `_waiting` (parsed commands) and
`_running` (started commands, whose replies are sent in order). `Pipeline` decides whether a command may start
while others run. A client that sends similar XADDs one at a time takes a faster path; see `Session.repeat`.

While authentication is on, only the commands in BEFORE_LOGIN run before a login.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeVar, cast
from weakref import WeakKeyDictionary

import msgspec
import trio
from msgspec import Struct

from cluster.admission.input_budget import LARGE_TRANSACTION_BYTES, TRANSACTION_SHARE
from gateways.common.limits import ListenerLimits
from gateways.common.pipeline import PipelinedSession
from gateways.common.session import Driver
from gateways.redis import limits
from gateways.redis.errors import RedisError, translate
from gateways.redis.metrics import Counters
from gateways.redis.parser import Parsed, Parser, ProtocolError
from gateways.redis.replies import Push, Reply, Several, encode
from gateways.redis.table import Command, CommandTable
from node.broker import Broker, BrokerSession
from node.broker.access.meter import PAUSE_MS_MAX
from node.broker.auth.login import Login
from node.broker.redis.copies import UsedGroups
from plait.wire import Buffer
from plait.wire.errors import LimitReached, PlaitError, TimedOut, Unavailable
from replication.runtime.environment import Environment
from replication.runtime.promise import Promise

S = TypeVar("S")

BEFORE_LOGIN = frozenset({"AUTH", "HELLO", "QUIT", "RESET"})
NEVER_QUEUED = frozenset({"MULTI", "EXEC", "DISCARD", "WATCH", "QUIT", "RESET"})
WHILE_SUBSCRIBED = frozenset(
    {"PING", "QUIT", "RESET"} | {kind + verb for kind in ("", "P", "S") for verb in ("SUBSCRIBE", "UNSUBSCRIBE")}
)
PUBLISHES = frozenset({"XADD", "PUBLISH", "SPUBLISH"})
READS = frozenset({"XREAD", "XREADGROUP", "XRANGE", "XREVRANGE", "XCLAIM", "XAUTOCLAIM"})
"""The commands that the publish and consume quotas slow."""
HTTP_WORDS = (b"POST", b"HOST:")
"""A web page can send this port an HTTP request with commands in its body.

These words come before the body, and end the connection.
"""
QUEUED = b"+QUEUED\r\n"
OUT_OF_TOUCH = "this node was out of touch with the cluster, so Sentinel's clients may have left it"


class Starter(Protocol):
    """Implemented by `Pipeline`, which documents the methods."""

    def admits(self, request: Request) -> bool: ...
    def start(self, request: Request, is_alone: bool, is_last: bool) -> Reply: ...


class Context(Struct):
    """What the sessions of a listener share."""

    env: Environment
    node: Broker
    """For logins and tasks. Handlers use `Request.broker`, which checks permissions."""
    limits: ListenerLimits
    table: CommandTable
    new_pipeline: Callable[[Session], Starter]
    started_ns: int
    sentinel_names: tuple[str, ...] = ()
    port: int = 0
    advertised: tuple[str, int] = ("", 0)
    on_sentinel_client: Callable[[], None] | None = None
    """Called when a client subscribes to Sentinel's news of a new master."""
    is_fenced: Callable[[Session], bool] | None = None
    """Returns whether a connection's input is outdated. It is set once a client uses Sentinel."""
    counters: Counters = msgspec.field(default_factory=Counters)
    sessions: dict[int, Session] = msgspec.field(default_factory=dict)
    states: dict[object, Any] = msgspec.field(default_factory=dict)
    unread_bytes: int = 0
    """The output that waits in full write buffers."""
    large_transactions: WeakKeyDictionary[Transaction, int] = msgspec.field(default_factory=WeakKeyDictionary)
    """The size in bytes of each open MULTI that has reached LARGE_TRANSACTION_BYTES."""

    def shared(self, kind: Callable[[Context], S]) -> S:
        """Return a feature's state for all connections of this node, which is `kind(self)` on first use."""
        state = self.states.get(kind)
        if state is None:
            state = self.states[kind] = kind(self)
        return cast(S, state)


class Request:
    """A command, from the start of its handler until its reply is sent."""

    __slots__ = (
        "args",
        "cancel",
        "command",
        "may_block",
        "output",
        "pushed",
        "session",
        "size_bytes",
        "waits",
    )

    def __init__(self, session: Session, args: list[bytes], size_bytes: int) -> None:
        self.session = session
        self.args = args
        self.size_bytes = size_bytes
        self.command: Command | None = None
        self.may_block = True
        """False inside MULTI."""
        self.waits = False
        """Whether a blocking read has found nothing and now waits. It cannot miss an entry that is added later."""
        self.cancel: Callable[[], None] | None = None
        self.output: bytes | None = None
        self.pushed = False
        """Whether the reply is a pub/sub event, which CLIENT REPLY does not suppress."""

    @property
    def broker(self) -> BrokerSession:
        return self.session.broker


def _cut(data: bytes) -> list[bytes]:
    """Cut input into equal pieces, which have at most PARSE_LINES_MAX lines on average."""
    pieces = 1 + data.count(b"\n") // limits.PARSE_LINES_MAX
    piece_bytes = math.ceil(len(data) / pieces)
    return [data[start : start + piece_bytes] for start in range(0, len(data), piece_bytes)]


@dataclass(eq=False)
class Transaction:
    """The commands queued since MULTI."""

    requests: deque[Request] = field(default_factory=deque)
    size_bytes: int = 0
    failed: bool = False

    def add(self, request: Request, context: Context) -> None:
        """Queue a command. Raises RedisError if the node's open transactions together have become too large.

        That is checked only when this one's size passes another multiple of LARGE_TRANSACTION_BYTES.
        """
        checks_done = self.size_bytes // LARGE_TRANSACTION_BYTES
        self.size_bytes += request.size_bytes
        if self.size_bytes // LARGE_TRANSACTION_BYTES > checks_done and not self.failed:
            context.large_transactions[self] = self.size_bytes
            limit_bytes = context.node.pressure.input.share(TRANSACTION_SHARE, limits.QUEUED_BYTES_MAX)
            if sum(context.large_transactions.values()) > limit_bytes:
                del context.large_transactions[self]
                self.requests.clear()
                raise RedisError(
                    f"a node's transactions may have {limit_bytes} bytes; split this one",
                    limit="redis_transaction_bytes",
                )
        if self.failed:
            return
        request.may_block = False
        self.requests.append(request)


class Session(PipelinedSession[Parsed, Request]):
    """Implements `gateways.common.session.Session`."""

    __slots__ = (
        "_client_left",
        "_input_ended",
        "_is_parsing",
        "_is_pipelining",
        "_is_undisturbed",
        "_on_proceed",
        "_parsed_at_bytes",
        "_parser",
        "_pipeline",
        "_protocol_error",
        "_unparsed",
        "_unparsed_bytes",
        "_unread_output_bytes",
        "_waits_for_running",
        "broker",
        "commands_started",
        "context",
        "created_ns",
        "database",
        "deferred",
        "last_command",
        "logged_in",
        "number",
        "protocol",
        "queued_unsent",
        "repeat",
        "replies_to_drop",
        "subscribed",
        "transaction",
        "used_groups",
    )

    PROTOCOL = "redis"
    TASK_NAME = "redis command"
    REQUESTS_MAX = limits.COMMANDS_MAX
    HELD_BYTES_MAX = limits.HELD_BYTES_MAX

    def __init__(self, context: Context, number: int, driver: Driver) -> None:
        super().__init__(context.env, context.node, context.limits, f"redis/{number}", driver)
        self.context = context
        self.number = number
        self.created_ns = self.env.clock.monotonic_ns()
        self.protocol = 2
        self.database = 0
        self.subscribed = False
        """Whether the client has pub/sub subscriptions, which limits its commands in RESP2."""
        self.transaction: Transaction | None = None
        self.replies_to_drop: float = 0
        """How many of the next replies CLIENT REPLY suppresses. It is infinite for OFF."""
        self.last_command = ""
        self.used_groups = UsedGroups()
        """The Raft groups whose replicas WAIT counts."""
        self.logged_in = False
        self._parser = Parser()
        self._unparsed: deque[bytes] = deque()
        self._unparsed_bytes = 0
        self._is_parsing = False
        self._parsed_at_bytes = 0  # `bytes_received` when `_parse_next` last looked
        self._on_proceed: trio.Event | None = None
        self._is_pipelining = False
        """Whether the client has turned out to pipeline: a command had to wait for another while `repeat` was set.

        This connection then never takes the fast path of `repeat` again.
        """
        self._waits_for_running = False
        """Whether to start no further command until `_running` is empty."""
        self._pipeline = context.new_pipeline(self)
        self.queued_unsent = 0
        """How many +QUEUED replies of a pipelined MULTI are held back.

        A slow EXEC sends them a few at a time, so that the client keeps getting data and does not time out.
        """
        self.deferred = bytearray()
        """Encoded pub/sub messages that wait for the running command's reply."""
        self._protocol_error: RedisError | None = None
        """Sent after the replies to the commands before it."""
        self._unread_output_bytes = 0
        """This connection's share of `Context.unread_bytes`."""
        self._input_ended = False
        self._client_left = False
        """Whether the client has disconnected. Its remaining commands still run, but get no replies."""
        self.commands_started = 0
        self.repeat: Callable[[list[bytes]], bool] | None = None
        """A fast path that a handler offers for the next command, if that arrives while nothing else runs.

        It takes the arguments, and returns True if they repeat the last command and it has started them. It must
        then call `answer_repeat` later. Dispatching any other command clears it.
        """
        self._is_undisturbed = False
        """Whether nothing has happened on the connection since a repeated command started."""
        context.sessions[number] = self
        self.log_out()  # sets the initial state, and so logs in a client that needs no password

    # called by the driver

    @property
    def buffered_bytes(self) -> int:
        """The size of an incomplete command, or 0 while the rest of it may already be in `_unparsed`."""
        return 0 if self._unparsed else self._parser.pending_bytes

    def receive(self, data: Buffer) -> None:
        if self.closing or self._protocol_error:
            return
        if self.context.is_fenced is not None and self.context.is_fenced(self):
            self.disconnect(OUT_OF_TOUCH)
            return
        self.bytes_received += len(data)
        data = bytes(data)
        if len(data) > limits.PARSE_LINES_MAX and len(pieces := _cut(data)) > 1:
            self._unparsed += pieces
            self._count_unparsed(len(data))
        elif not (self._running or self._waiting or self._unparsed):  # idle, so the fast path may apply
            self._parse(data)
            if self.repeat is not None and len(self._waiting) == 1 and self._start_repeat(self.repeat):
                return
        elif self._unparsed or self._is_parsing_stopped():  # new input must not overtake unparsed input
            self._unparsed.append(data)
            self._count_unparsed(len(data))
        else:
            self._parse(data)
        self.proceed()

    def proceed(self) -> None:
        """Send the finished replies and start waiting commands, until neither is possible."""
        self._is_undisturbed = False
        if self._dispatching or self.closing:
            return
        self._dispatching = True
        self._wake_waiter()
        running = self._running
        waiting = self._waiting
        try:
            while True:
                while running:  # send replies in order, up to the first unfinished command
                    output = running[0].output
                    if output is None:
                        break
                    request = running.popleft()
                    self._held_bytes -= request.size_bytes
                    is_suppressed = self.replies_to_drop and not request.pushed  # by CLIENT REPLY
                    if not is_suppressed and not self._client_left:
                        if output is QUEUED:
                            self.queued_unsent += 1
                        else:
                            self.send_part(output)
                    if self.replies_to_drop:
                        self.replies_to_drop -= 1
                    if self.deferred:
                        self.send_part(bytes(self.deferred))
                        self.deferred.clear()
                if not waiting or self._finishing:
                    break
                if self.write_buffer.full and not self._may_overfill():
                    break
                if not self._start_next():
                    break
        except Exception as error:  # this may run in the broker's task, which a gateway bug must not stop
            self.driver.on_internal_error(error)
            self.disconnect()
        finally:
            self._dispatching = False
        if self._unread_output_bytes:
            self._count_unread_output()
        # Parse more of the input that was read ahead.
        if self._unparsed and not self._is_parsing and not self._is_parsing_stopped():
            self._is_parsing = True
            self.node.tasks.spawn("redis input", self._parse_next)
        is_idle = not (running or waiting or self._unparsed)
        if self.queued_unsent and is_idle:
            is_mid_command = not self._input_ended and self._parser.pending_bytes > 0
            if not is_mid_command:
                self.send_queued(self.queued_unsent)  # the client may be waiting for them
        # If the connection is ending, disconnect once no further reply is due.
        if self._input_ended and (self.blocked or is_idle):
            self.disconnect()
        elif not running:
            if self._finishing:
                self.disconnect()
            elif self._protocol_error and not waiting:
                self.push(self.error_reply(self._protocol_error))
                self.disconnect()
        self._adjust()  # pauses or resumes reading

    def end_input(self) -> None:
        """Answer the commands received so far, up to one that may block, and disconnect."""
        self._input_ended = True
        self.proceed()

    def close(self) -> None:
        """Close the session. If the client has left, first run the commands that it sent, as Redis would have."""
        has_commands = self.established and (self._waiting or self._unparsed)
        if has_commands and not self._closed_by_broker and not self.blocked:
            self._client_left = True
            self.end_input()
        else:
            super().close()

    def finish(self, error: PlaitError) -> None:
        self._finishing = True
        if self.blocked:
            self.disconnect()
        else:
            self.proceed()

    def end(self, error: PlaitError) -> None:
        """Disconnect. Only an idle client is sent the error: a busy one would take it for a command's reply.

        A command may already be on its way. So an error that a new connection cures is never sent, because clients
        retry after a lost connection, but not after an error reply.
        """
        is_idle = not (self._running or self._waiting or self._unparsed)
        if is_idle and not isinstance(error, TimedOut | Unavailable):
            self.push(RedisError(error.message))
        self.disconnect(error.message)

    # called by handlers

    @property
    def blocked(self) -> bool:
        """Whether the oldest running command is one that may block. Only those can be cancelled."""
        return bool(self._running) and self._running[0].cancel is not None

    @property
    def waits(self) -> bool:
        """Whether the oldest running command is a blocking read that has found nothing and now waits."""
        return bool(self._running) and self._running[0].waits

    def upcoming(self) -> Iterator[list[bytes]]:
        """Iterate over the commands that follow the running ones in the pipeline."""
        return (args for args, _ in self._waiting)

    async def wait_for_reader(self) -> None:
        """Wait while the client is too far behind in reading its replies."""
        while self.write_buffer.full and not (self.closing or self._may_overfill()):
            self._on_proceed = self._on_proceed or trio.Event()
            await self._on_proceed.wait()

    def unblock(self, reply: Reply) -> bool:
        """Cancel the blocking command and give it `reply`. Return False if there is none."""
        if not self._running:
            return False
        request = self._running[0]
        if request.cancel is None:
            return False
        request.cancel()
        self._reply(request, reply)
        return True

    def answer_repeat(self, reply: bytes | Promise[Reply]) -> None:
        """Send the reply to a command that `repeat` has started.

        A `bytes` reply is the new entry's ID, which has yet to be encoded as a bulk string.
        """
        if self.closing:
            return
        has_nothing_else_to_do = self._is_undisturbed and not self.deferred and not self.reading_paused
        if has_nothing_else_to_do and type(reply) is bytes:  # skip `proceed`
            self._held_bytes -= self._running.popleft().size_bytes
            self.write_buffer.append((encode(reply, self.protocol),))
        else:
            self._reply_when_done(self._running[0], reply, cancellable=False)

    def clear_states(self) -> None:
        """Drop the features' state, and call `close` on each that has it."""
        states = self._states
        self._states = {}
        for state in states.values():
            if hasattr(state, "close"):
                state.close()

    def push(self, reply: Reply) -> None:
        """Send a message that answers no command. The caller must bound the output.

        If a command is running, the message follows its reply. It does not wait for a blocking command.
        """
        if self._running and not self.blocked:
            self.deferred += encode(reply, self.protocol)
        else:
            self.send_part(encode(reply, self.protocol))

    def send_part(self, data: bytes) -> None:
        """Send encoded bytes now, after any held-back +QUEUED replies. The caller must bound the output."""
        if self.queued_unsent:
            self.send_queued(self.queued_unsent)
        if not (self.closing or self._client_left):
            self.write_buffer.append((data,))

    def send_queued(self, count: int) -> None:
        self.queued_unsent -= count
        if not (self.closing or self._client_left):
            self.write_buffer.append((QUEUED * count,))

    def log_in(self, login: Login) -> None:
        """Continue with a completed login. A change of user replaces the broker session."""
        if self.closing:  # the client left during its login
            login.close()
            return
        assert login.principal.user or not login.required, "an anonymous client needs authentication off"
        if not self.established or login.principal.user != self.login.principal.user:
            broker = BrokerSession(self.node, login.principal, login.principal.namespace)
            try:
                broker.connect(
                    slow_down=lambda wait_ms: self._publish_pause.extend(min(wait_ms, PAUSE_MS_MAX)),
                    abort=self.driver.abort,
                    slow_reads=lambda wait_ms: self._read_pause.extend(min(wait_ms, PAUSE_MS_MAX)),
                )
            except LimitReached:
                login.close()
                raise
            if self.established:
                self.broker.close()
            self.broker = broker
        self.login.close()
        self.login = login
        self.established = True
        self.logged_in = True

    def log_out(self) -> None:
        """Require a login, unless authentication is off or the client's certificate names a user."""
        self.logged_in = False
        if not self.login.required:
            login = self.new_login()
            login.skip()
            self.log_in(login)
        elif self.certificate_names:
            login = self.new_login()
            if login.try_certificate(self.certificate_names):
                with suppress(LimitReached):
                    self.log_in(login)

    def log_unknown_certificate(self) -> None:
        if self.certificate_names and not any(map(self.node.auth.accounts.exists, self.certificate_names)):
            self.login.refuse_certificate(self.certificate_names)

    def error_reply(self, error: Exception) -> RedisError:
        """Translate and count an error. Logs an unexpected exception."""
        if isinstance(error, PlaitError):
            error = translate(self.broker.names.error(error) if self.established else error)
        if not isinstance(error, RedisError):
            self.driver.on_internal_error(error)
            error = RedisError("the broker failed on this command; its log has the details")
        if error.limit:
            self.node.access.limits_reached.reached(error.limit, error.message)
        self.context.counters.errors[error.code] += 1
        return error

    def _release(self) -> None:
        del self.context.sessions[self.number]
        self._wake_waiter()
        self.context.unread_bytes -= self._unread_output_bytes
        self._unread_output_bytes = 0
        self._drop_unparsed()
        self._parser = Parser()
        self.transaction = None
        self.repeat = None
        self.clear_states()

    def _wake_waiter(self) -> None:
        if self._on_proceed is not None:
            self._on_proceed.set()
            self._on_proceed = None

    def _parse(self, data: bytes) -> None:
        parsed: deque[Parsed] = deque()
        try:
            if not self.logged_in and self._parser.pending_bytes > limits.LOGIN_BYTES_MAX:
                self.login.refuse_size(limits.LOGIN_BYTES_MAX)
                raise ProtocolError("unauthenticated bulk length")
            self._parser.feed(data, parsed)
        except ProtocolError as error:
            self._protocol_error = RedisError(f"Protocol error: {error}")
            self._drop_unparsed()
        for _, size_bytes in parsed:
            self._held_bytes += size_bytes
        self._waiting += parsed

    async def _parse_next(self) -> None:
        """Parse one piece of input per task, so that other connections get their turns."""
        clock = self.env.clock
        # Put off parsing while a large pipeline is still arriving, which means ARRIVING_BYTES or more since the
        # last look. Reading it comes first, or the client's write could time out.
        while self.bytes_received >= self._parsed_at_bytes + limits.ARRIVING_BYTES and not self.reading_paused:
            self._parsed_at_bytes = self.bytes_received
            await clock.sleep_ms(limits.ARRIVING_MS)
        self._is_parsing = False
        self._parsed_at_bytes = self.bytes_received
        if self._unparsed:
            self._count_unparsed(-len(self._unparsed[0]))
            self._parse(self._unparsed.popleft())
            self.proceed()

    def _count_unparsed(self, size_bytes: int) -> None:
        self._unparsed_bytes += size_bytes
        self.node.pressure.input.unparsed_bytes += size_bytes

    def _drop_unparsed(self) -> None:
        self._unparsed.clear()
        self._count_unparsed(-self._unparsed_bytes)

    # Parsing stops at the base class's limit on held commands. This is an alias, since a wrapper would add a call.
    _is_parsing_stopped = PipelinedSession[Parsed, Request]._is_input_full

    def _is_input_full(self) -> bool:
        """Return whether to stop reading.

        Once parsing has stopped, input is still read ahead into `_unparsed`, within the node's budget.
        """
        if not self._is_parsing_stopped() and not self._unparsed:
            return False
        budget = self.node.pressure.input
        size_bytes = budget.unparsed_bytes
        if not self.logged_in or size_bytes >= budget.share(limits.READ_AHEAD_SHARE, limits.READ_AHEAD_BYTES_MAX):
            return True
        is_memory_low = self.node.pressure.memory_percent >= limits.READ_AHEAD_MEMORY_PERCENT
        return is_memory_low and size_bytes >= limits.READ_AHEAD_BYTES_MIN

    def _may_overfill(self) -> bool:
        """Return whether to run further commands although the write buffer is full.

        A client may write a whole pipeline before it reads any reply. If the input is full too, each side would
        wait forever for the other to read. So the commands go on, up to the listener's limit on unread output.
        """
        if self._client_left:
            return True
        self._count_unread_output()
        return self._is_input_full() and self.context.unread_bytes < limits.UNREAD_BYTES_MAX

    def _count_unread_output(self) -> None:
        unread_bytes = self.write_buffer.size_bytes if self.write_buffer.full and not self.closing else 0
        self.context.unread_bytes += unread_bytes - self._unread_output_bytes
        self._unread_output_bytes = unread_bytes

    def _start_repeat(self, repeat: Callable[[list[bytes]], bool]) -> bool:
        """Offer the only waiting command to `repeat`, and return whether that started it.

        The command bypasses `Pipeline`, so later commands must wait until it has finished.
        """
        if self._is_pipelining:
            return False
        args, size_bytes = self._waiting[0]
        if size_bytes > limits.REPEAT_BYTES_MAX or self.write_buffer.full or self.replies_to_drop:
            return False
        if self._protocol_error or self._finishing or self.queued_unsent or self._publish_pause.until_ns:
            return False
        if not repeat(args):
            return False
        self._waiting.popleft()
        self._running.append(Request(self, args, size_bytes))
        self._waits_for_running = True
        self._is_undisturbed = True
        self.commands_started += 1
        self.context.counters.commands[self.last_command] += 1
        return True

    def _start_next(self) -> bool:
        """Start the first waiting command, unless it must wait for the running ones."""
        running_count = len(self._running)
        if running_count and self._waits_for_running:
            if self.repeat is not None:
                self._is_pipelining = True
            return False
        # Assume that this command must wait for the running ones, so it is not checked again until all have
        # finished. The two exits marked "waits" rely on that. The flag has no effect while nothing is running.
        self._waits_for_running = True
        self.repeat = None
        self._awaited_pause = None
        request = Request(self, *self._waiting[0])
        try:
            command = request.command = self.context.table.find(request.args)
            is_publish = command.name in PUBLISHES
            pause = self._publish_pause if is_publish else self._read_pause
            if pause.until_ns and (is_publish or command.name in READS):  # a publish or read over its quota
                self._awaited_pause = pause
                self._waits_for_running = False  # try again after the pause, even if commands still run
                return False
            if running_count and not self._pipeline.admits(request):
                return False  # waits
            self._admit(command, request)
        except RedisError as error:
            if self._running:
                return False  # waits, and is checked again once the earlier ones have finished
            self._refuse(request, error)
            return True
        self._waits_for_running = False
        self._waiting.popleft()
        self._running.append(request)
        self.last_command = command.name
        self.commands_started += 1
        if self.transaction is not None and command.name not in NEVER_QUEUED:
            request.output = QUEUED
        else:
            result = self._pipeline.start(request, is_alone=running_count == 0, is_last=not self._waiting)
            self._reply_when_done(request, result, command.blocking)
        return True

    def _admit(self, command: Command, request: Request) -> None:
        """Raise RedisError if the connection's state forbids the command. Inside MULTI, queue it."""
        if not self.logged_in and command.name not in BEFORE_LOGIN:
            self.log_unknown_certificate()
            raise RedisError("Authentication required.", "NOAUTH")
        if self.subscribed and self.protocol == 2 and command.name not in WHILE_SUBSCRIBED:
            raise RedisError(
                f"Can't execute '{command.name.lower().replace(' ', '|')}': only (P|S)SUBSCRIBE / "
                "(P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            )
        if self.transaction is not None and command.name not in NEVER_QUEUED:
            self.transaction.add(request, self.context)

    def _refuse(self, request: Request, error: RedisError) -> None:
        if request.args[0].upper() in HTTP_WORDS:
            self.disconnect("an HTTP request came to the Redis port")
            return
        if self.transaction is not None:
            self.transaction.failed = True
        if request.args[0].upper() == b"EXEC" and self.logged_in:
            self.transaction = None
            reason = error.message if error.code == "ERR" else error
            error = RedisError(f"Transaction discarded because of: {reason}", "EXECABORT")
        self._waiting.popleft()
        self._running.append(request)
        self._fail(request, error)

    def _fail(self, request: Request, error: Exception) -> None:
        self._reply(request, self.error_reply(error))

    def _reply(self, request: Request, reply: Reply) -> None:
        request.cancel = None
        if self.closing:
            return
        request.pushed = type(reply) in (Push, Several)
        try:
            request.output = encode(reply, self.protocol)
        except Exception as error:  # a value that is not a reply is a bug
            request.output = encode(self.error_reply(error), self.protocol)
        self.proceed()
