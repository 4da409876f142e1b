"""Runs a command on strings, such as GET or SET, by itself or in the open batch.

A key can also name a topic (a Redis stream) or a queue. A command with such a key runs alone, not in a batch.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from gateways.redis.errors import NOT_AN_INTEGER, RedisError
from gateways.redis.keys import wrong_type
from gateways.redis.replies import Reply
from gateways.redis.session import Request
from node.broker.redis.copies import STRINGS
from node.broker.redis.strings import NAMES_MAX, REPLY_BYTES_MAX, Operation, Outcome

_REFUSALS = {
    "not_integer": NOT_AN_INTEGER,
    "overflow": "increment or decrement would overflow",
    "not_float": "value is not a valid float",
    "not_finite": "increment would produce NaN or Infinity",
    "too_large": f"the reply would exceed {REPLY_BYTES_MAX} bytes; ask for fewer keys",
}

ToReply = Callable[[Outcome, int], Reply]
"""Takes the outcome, and the time at which the operation ran."""
Alone = Callable[[], Awaitable[Reply]]
"""Runs a command that cannot be part of a batch."""


def submit(request: Request, operation: Operation, to_reply: ToReply, alone: Alone | None = None) -> Reply:
    """Return a Promise of an operation's reply if it is in the batch, and otherwise a coroutine.

    If it names a topic or more than NAMES_MAX keys, `alone` runs in its place. Without `alone`, a topic's name
    gets WRONGTYPE.
    """
    keys = request.broker.keys
    batch = request.broker.stream_calls.batch
    request.session.used_groups.add(STRINGS)
    if batch is None:
        return _run_alone(request, operation, to_reply, alone)
    batch.missing.difference_update(operation.names)  # they may become strings
    names_topic = any(map(keys.peek, operation.names))
    if operation.action == "set" or not names_topic:  # other commands need other rights on a stream
        keys.check(operation)
    if names_topic or len(operation.names) > NAMES_MAX:
        return _run_alone(request, operation, to_reply, alone)
    return batch.add_operation(operation).map(lambda ran: to_reply(_checked(ran.outcome), ran.now_ms))


async def _run_alone(request: Request, operation: Operation, to_reply: ToReply, alone: Alone | None) -> Reply:
    keys = request.broker.keys
    await keys.refresh()
    topics = [state for state in map(keys.peek, operation.names) if state]  # `peek` finds no strings
    if alone is not None and (topics or len(operation.names) > NAMES_MAX):
        return await alone()
    keys.check(operation)
    if topics:
        raise wrong_type(topics[0])
    outcomes = await keys.run([operation])
    return to_reply(_checked(outcomes.items[0]), outcomes.now_ms)


async def run_now(request: Request, operation: Operation) -> Outcome:
    """Run an operation for an `Alone` function. One with very many keys is split, and is then not atomic."""
    total = Outcome(0)
    request.session.used_groups.add(STRINGS)
    for start in range(0, len(operation.names), NAMES_MAX):
        part = operation.part(start, start + NAMES_MAX)
        outcome = _checked((await request.broker.keys.run([part])).items[0])
        total.matched += outcome.matched
        total.values += outcome.values
        if sum(len(value.data) for value in total.values if value) > REPLY_BYTES_MAX:
            raise _refusal("too_large")
    return total


def _checked(outcome: Outcome) -> Outcome:
    if outcome.refusal:
        raise _refusal(outcome.refusal)
    return outcome


def _refusal(reason: str) -> RedisError:
    return RedisError(_REFUSALS[reason], limit="redis_reply_bytes" if reason == "too_large" else "")
