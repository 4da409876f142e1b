"""XADD, XDEL, XTRIM and XSETID.

XADD has three paths, from the slowest to the fastest:

1. `_resolve_and_add` is the general one, which looks up or creates the stream.
2. If this node knows the stream, `add` writes at once. It keeps a `_Plan`, so that the next XADD with the same key
   and options needs only its fields parsed.
3. `add` also sets `session.repeat`. If the next command arrives while nothing else runs, the session offers it
   directly to `_repeat`, which uses the plan and skips the normal dispatch.

The *outcome* of an append is the new ID if it is positive, and otherwise a code for the refusal.
"""

from __future__ import annotations

from collections.abc import Awaitable
from contextlib import suppress
from functools import partial
from hashlib import blake2b

from msgspec import msgpack

from gateways.redis.arguments import integer
from gateways.redis.errors import SYNTAX, RedisError, wrong_arity
from gateways.redis.keys import Keys, type_of
from gateways.redis.replies import OK, Reply
from gateways.redis.session import Request, Session
from gateways.redis.stream_commands import first_argument, stream_command
from gateways.redis.stream_ids import INVALID_ID, format_id, parse_id
from gateways.redis.stream_options import parse_options
from gateways.redis.table import Command, Handlers, Sharing
from node.broker import BrokerSession, TopicView
from node.broker.redis.streams import EXHAUSTED, Append, Trim
from plait.wire.errors import NotFound, PlaitError
from plait.wire.mapping.redis import to_record
from replication.runtime.promise import Promise, complete

_DIGEST_BYTES = 16
_PLAN_ARGUMENTS_MAX = 10
"""Maximum arguments in a plan that is kept. This bounds its memory, since an XADD may repeat its options."""
_SET_ID_ERRORS = {
    "deleted": "The ID specified in XSETID is smaller than current max_deleted_entry_id",
    "top": "The ID specified in XSETID is smaller than the target stream top item",
    "length": "The entries_added specified in XSETID is smaller than the target stream length",
}


class _Plan:
    """What was parsed and checked for one XADD. Later ones reuse it if only their fields differ."""

    __slots__ = (
        "_append_options",
        "_changes",
        "_keys",
        "_leading_args",
        "_min_id_at",
        "create",
        "group",
        "key",
        "writer",
    )

    def __init__(
        self, session: Session, leading_args: list[bytes], append: Append, create: bool, name: str, group: int
    ) -> None:
        self.key = leading_args[1]
        self.create = create
        self.group = group
        self.writer = session.broker.streams.writer(name, append)
        self._leading_args = leading_args
        """The arguments before the first field, including the command's name and the key."""
        self._append_options = append[3:]
        """The fields of `Append` after the record's key, value and headers."""
        self._min_id_at = 0
        """The position of MINID's value, if that is the first option."""
        if leading_args[2].upper() == b"MINID":
            self._min_id_at = 4 if leading_args[3] in (b"~", b"=") else 3
        self._keys = session.node.keys
        self._changes = self._keys.changes
        """Any change of the cluster's metadata outdates the plan."""

    def parse(self, args: list[bytes]) -> Append | None:
        """Return a command's entry, or None if the plan does not apply to it."""
        at = len(self._leading_args)
        fields = args[at:]
        if not fields or len(fields) % 2 or self._keys.changes != self._changes:
            return None
        if args[:at] != self._leading_args and not (self._min_id_at and self._take_min_id(args[:at])):
            return None
        # The same as Append(*to_record(fields), *self._append_options), without its Python-level constructor.
        return tuple.__new__(Append, to_record(fields) + self._append_options)

    def _take_min_id(self, leading_args: list[bytes]) -> bool:
        """Adopt arguments that differ only in their MINID, which usually follows the clock. Raises RedisError."""
        at = self._min_id_at
        planned = self._leading_args
        if leading_args[:at] != planned[:at] or leading_args[at + 1 :] != planned[at + 1 :]:
            return False
        if not leading_args[at][:1].isdigit():  # such as ~, which changes the meaning of what follows
            return False
        entry_id, any_sequence, trim, producer, token = self._append_options
        assert trim is not None, "the plan has a MINID"
        trim = Trim(None, parse_id(leading_args[at]), *trim[2:])
        self._append_options = entry_id, any_sequence, trim, producer, token
        self._leading_args = leading_args
        return True


class Adder:
    """One connection's XADD commands, which overlap in a pipeline and keep their order."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._keys = Keys(session)
        self._last_retry: Promise[Reply] | None = None
        """The reply of the latest XADD that is retried because its stream was deleted. Retries keep their order.
        """
        self._plan: _Plan | None = None
        self._planned_for: tuple[BrokerSession, int] | None = None
        """The broker session (which stands for the logged-in user) and the database that the plan was made for."""

    def add(self, request: Request) -> Reply:
        """Return a Promise if the entry is queued or in the open batch, and otherwise a coroutine."""
        args = request.args
        session = self._session
        batch = session.broker.stream_calls.batch
        if batch is not None and batch.missing and self._keys.is_known_missing(args[1]):
            _parse_add(args)  # raises for invalid arguments
            return None  # it has NOMKSTREAM, since `Part` ends before a command that would create the stream
        plan = self._plan
        is_retrying = self._last_retry is not None and not self._last_retry.done
        may_reuse_plan = self._planned_for == (session.broker, session.database) and not is_retrying
        append = plan.parse(args) if plan and may_reuse_plan else None
        if plan is None or append is None:  # no plan applies, so parse the whole command
            append, create, fields_at = _parse_add(args)
            state = self._keys.peek(args[1])
            if is_retrying:  # later commands must wait for this one
                return self._resolve_and_add(args[1], append, create, previous=None)
            if state is None or state.is_expired or type_of(state) != "stream":  # not known here as a stream
                if batch is not None and (state is None or type_of(state) == "stream"):
                    session.broker.keys.require("write", self._keys.name(args[1]))
                return self._resolve_and_add(args[1], append, create, previous=None)
            plan = _Plan(
                session, args[:fields_at], append, create, self._keys.name(args[1]), state.topic.groups[0]
            )
            # A plan is not kept for a stream that expires, or for an idempotent XADD (one with a `producer`),
            # whose token differs each time.
            is_reusable = state.deadline_ms is None and not append.producer and fields_at <= _PLAN_ARGUMENTS_MAX
            self._plan = plan if is_reusable else None
            self._planned_for = session.broker, session.database
        needs_run = append.trim is not None and not append.trim.is_atomic
        if needs_run and (batch is None or not session.node.streams.has_runs):
            return self._resolve_and_add(args[1], append, plan.create, previous=None)
        session.used_groups.add(plan.group)
        reply: Promise[Reply] = Promise()
        if batch is not None:
            plan.writer.admit(append)
            batch.add_append(plan.writer.topic.name, append).then(partial(self._on_run, plan, append, reply))
            return reply
        plan.writer.add(append, partial(self._on_added, plan, append, reply))
        if plan is self._plan:
            session.repeat = self._repeat
        return reply

    def _on_run(self, plan: _Plan, append: Append, reply: Promise[Reply], done: Promise[int]) -> None:
        self._on_added(plan, append, reply, done.error or done.result())

    def _repeat(self, args: list[bytes]) -> bool:
        """Start a command if the kept plan applies to it, and return whether it was started."""
        plan = self._plan
        if plan is None:
            return False
        append = plan.parse(args)
        if append is None:
            return False
        try:
            plan.writer.add(append, partial(self._on_repeated, plan, append))
        except PlaitError:  # the normal dispatch then runs the command, and reports the error
            return False
        return True

    def _on_repeated(self, plan: _Plan, append: Append, outcome: int | Exception) -> None:
        if isinstance(outcome, int) and outcome > 0:
            self._session.answer_repeat(format_id(outcome))
        else:
            reply: Promise[Reply] = Promise()
            self._on_added(plan, append, reply, outcome)
            self._session.answer_repeat(reply)

    def _on_added(self, plan: _Plan, append: Append, reply: Promise[Reply], outcome: int | Exception) -> None:
        if isinstance(outcome, NotFound):  # the stream was deleted through another node, so take the general path
            previous = self._last_retry
            self._last_retry = reply
            retry = self._resolve_and_add(plan.key, append, plan.create, previous)
            self._session.node.tasks.spawn("redis retry", complete, reply, retry)
        elif isinstance(outcome, Exception):
            reply.reject(outcome)
        else:
            result = _reply(outcome)
            if isinstance(result, RedisError):
                reply.reject(result)
            else:
                reply.resolve(result)

    async def _resolve_and_add(
        self, key: bytes, append: Append, create: bool, previous: Promise[Reply] | None
    ) -> Reply:
        """Look up or create the stream, and append. `previous` is an earlier retry that must finish first."""
        if previous is not None:
            with suppress(Exception):  # that command's reply has its error
                await previous.wait()
        streams = self._session.broker.streams
        outcome = await self._keys.run(key, lambda stream: streams.append(stream.name, append).wait(), create)
        reply = None if outcome is None else _reply(outcome)
        if isinstance(reply, RedisError):
            raise reply
        return reply


def _created_key(args: list[bytes]) -> bytes | None:
    _, create, _ = _parse_add(args)
    return args[1] if create else None


def _reply(outcome: int) -> bytes | RedisError:
    """Build XADD's reply. A positive outcome is the new entry's ID, and any other is the reason for a refusal."""
    if outcome > 0:
        return format_id(outcome)
    if outcome == EXHAUSTED:
        return RedisError("The stream has exhausted the last possible ID, unable to add more items")
    return RedisError("The ID specified in XADD is equal or smaller than the target stream top item")


def xadd(request: Request) -> Reply:
    return request.session.state(Adder).add(request)


def _parse_add(args: list[bytes]) -> tuple[Append, bool, int]:
    """Return the entry, whether a missing stream is created, and the position of the first field."""
    # The usual form is XADD key * field value ..., which has an odd number of arguments.
    if args[2] == b"*" and len(args) % 2:
        fields_at = 3
        return Append(*to_record(args[fields_at:])), True, fields_at
    options = parse_options(args, is_add=True)
    # The ID follows the options. If it is missing, so are the fields, which is reported below.
    requested = args[options.end] if options.end < len(args) else b"*"
    fields = args[options.end + 1 :]
    any_sequence = requested.endswith(b"-*")  # an ID such as 1700-* leaves the sequence number to the server
    if any_sequence and requested.count(b"-") > 1:
        raise RedisError(INVALID_ID)
    entry_id = None if requested == b"*" else parse_id(requested.removesuffix(b"-*"))
    if options.producer and entry_id is not None:
        raise RedisError(f"{SYNTAX}, IDMP/IDMPAUTO can be used only with auto-generated IDs")
    if not fields or len(fields) % 2:
        raise wrong_arity("xadd")
    if entry_id == 0 and not any_sequence:
        raise RedisError("The ID specified in XADD must be greater than 0-0")
    producer = b""
    token = b""
    if options.producer:  # IDMP gives a deduplication token, and IDMPAUTO derives one from the fields
        content = options.token or msgpack.encode(sorted(zip(fields[::2], fields[1::2], strict=True)))
        producer = _digest(options.producer)
        token = _digest(content)
    append = Append(*to_record(fields), entry_id, any_sequence, options.trim, producer, token)
    return append, options.create, options.end + 1


def _digest(value: bytes) -> bytes:
    return blake2b(value, digest_size=_DIGEST_BYTES).digest()


async def xdel(request: Request) -> Reply:
    def delete(stream: TopicView) -> Awaitable[int]:
        ids = list(map(parse_id, request.args[2:]))
        return request.broker.streams.delete(stream.name, ids).wait()

    return await Keys(request.session).run(request.args[1], delete) or 0  # None if the stream is missing


async def xtrim(request: Request) -> Reply:
    trim = parse_options(request.args, is_add=False).trim
    assert trim is not None, "the parser requires a threshold"
    streams = request.broker.streams
    removed = await Keys(request.session).run(
        request.args[1], lambda stream: streams.trim(stream.name, trim).wait()
    )
    return removed or 0  # None if the stream is missing


async def xsetid(request: Request) -> Reply:
    args = request.args
    streams = request.broker.streams
    last_id = parse_id(args[2])
    added = None
    max_deleted_id = 0
    for at in range(3, len(args), 2):
        if at + 1 == len(args):  # an option without a value
            raise RedisError(SYNTAX)
        word = args[at].upper()
        if word == b"ENTRIESADDED":
            added = integer(args[at + 1])
            if added < 0:
                raise RedisError("entries_added must be positive")
        elif word == b"MAXDELETEDID":
            max_deleted_id = parse_id(args[at + 1])
            if max_deleted_id > last_id:
                raise RedisError("The ID specified in XSETID is smaller than the provided max_deleted_entry_id")
        else:
            raise RedisError(SYNTAX)
    refusal = await Keys(request.session).run(
        args[1], lambda stream: streams.set_id(stream.name, last_id, added, max_deleted_id).wait()
    )
    # `refusal` is None if the stream is missing, and empty if the ID was set.
    if refusal is None:
        raise RedisError("no such key")
    if refusal:
        raise RedisError(_SET_ID_ERRORS[refusal])
    return OK


# As in Redis, an arity of -5 means at least five arguments, including the name.
HANDLERS: Handlers = {
    "XADD": Command(xadd, -5, Sharing.ALWAYS, _created_key, first_argument),
    "XDEL": stream_command(xdel, -3),
    "XTRIM": stream_command(xtrim, -4),
    "XSETID": stream_command(xsetid, -3),
}
