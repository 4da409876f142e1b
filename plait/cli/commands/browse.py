"""`plait queue peek`, `pending` and `trace`: look at a queue without touching it.

`plait subscription` has the same for shared subscriptions of topics (plait/cli/commands/subscription.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, TypeVar

from cyclopts import Group, Parameter

from plait import Client, Held, Page, Peeked, Trace
from plait.cli.common.message_format import fields_of
from plait.cli.common.options import DURATION, DURATION_MS, NOT_GIVEN, Duration, Options, header_pair
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import usage, with_client
from plait.client.browse import Looking, State

T = TypeVar("T")
Find = Callable[[Client], Awaitable[Looking]]
"""Finds what is to be looked into."""
MESSAGES = 20
"""Messages that are shown unless more are asked for."""
VALUE_CHARACTERS = 60
"""Of a value or key that a table shows."""
PEEK_COLUMNS = ("partition", "offset", "published", "state", "deliveries", "consumer", "until", "key", "value")
TRACE_COLUMNS = ("time", "what", "consumer", "deliveries", "until", "why")
PENDING_COLUMNS = ("consumer", "partition", "first", "last", "messages", "deliveries", "idle_s", "until")


@Parameter(name="*", group=Group("Which messages", sort_key=50))
@dataclass(frozen=True)
class PeekOptions:
    """Which messages are to be shown."""

    state: Annotated[
        State | None,
        Parameter(help="Ready; waiting for others of their group; leased; delayed; about to be dead letters."),
    ] = None
    header: Annotated[str | None, Parameter(help="With that header: NAME, or NAME=VALUE.")] = None
    since: Annotated[
        str | None, Parameter(help="Published from then on: 2026-01-31T12:00:00Z, or 15m for so long ago.")
    ] = None
    until: Annotated[str | None, Parameter(help="Published before then.")] = None
    offset: Annotated[int, Parameter(help="From that offset on.")] = 0
    partition: Annotated[int | None, Parameter(help="Of that partition.")] = None

    def given(self) -> dict[str, Any]:
        """As `Queue.peek` takes it. Raises ValueError."""
        header: str | tuple[str, bytes] | None = self.header
        if self.header is not None and "=" in self.header:
            header = header_pair(self.header)
        return {
            "state": self.state,
            "header": header,
            "since": None if self.since is None else moment(self.since),
            "until": None if self.until is None else moment(self.until),
            "from_offset": self.offset,
            "partition": self.partition,
        }


def peek(
    name: str,
    /,
    *,
    next_: Annotated[bool, Parameter(name="--next", negative="")] = False,
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = MESSAGES,
    after: str | None = None,
    wanted: PeekOptions = PeekOptions(),
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Look at the messages of a queue; they stay as they are, and nobody notices.

    Parameters
    ----------
    next_
        Those that are ready, in the order in which they will be delivered. Else all, the oldest first.
    max_
        How many.
    after
        Go on where an earlier look has ended, as it said.
    """
    return show_messages(_queue(name), next_, max_, after, wanted, options)


def show_messages(
    find: Find, next_: bool, max_: int, after: str | None, wanted: PeekOptions, options: Options
) -> int:
    """See `peek`."""
    try:
        given = wanted.given()
    except ValueError as error:
        return usage(str(error))

    async def work(client: Client) -> None:
        found_in = await find(client)

        async def page(limit: int, after: str | None) -> Page[Peeked]:
            return await found_in.peek(limit, order="delivery" if next_ else "offset", after=after, **given)

        found, behind = await _gather(page, max_, after)
        if options.json:
            print_json({"messages": [message_fields(each) for each in found], "after": behind})
        else:
            _show([_message_row(each) for each in found], PEEK_COLUMNS, "no such message", behind)

    return with_client(options, work)


def pending(
    name: str,
    /,
    *,
    consumer: str | None = None,
    idle: Duration = NOT_GIVEN,
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = 1_000,
    partition: int | None = None,
    after: str | None = None,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Show the messages of a queue that consumers have, by consumer.

    Parameters
    ----------
    consumer
        Only what that one has.
    idle
        Only what it has had for so long: 250ms, 30s, 15m.
    max_
        How many lines; each is for messages that were leased together.
    partition
        Only that partition.
    after
        Go on where an earlier look has ended, as it said.
    """
    return show_held(_queue(name), consumer, idle, max_, partition, after, options)


def show_held(
    find: Find,
    consumer: str | None,
    idle: int | None,
    max_: int,
    partition: int | None,
    after: str | None,
    options: Options,
) -> int:
    """See `pending`."""
    idle_s = 0.0 if idle in (None, NOT_GIVEN) else idle / 1_000

    async def work(client: Client) -> None:
        found_in = await find(client)

        async def page(limit: int, after: str | None) -> Page[Held]:
            return await found_in.pending(
                limit, consumer=consumer, idle_s=idle_s, partition=partition, after=after
            )

        found, behind = await _gather(page, max_, after)
        found.sort(key=lambda each: (each.consumer, each.partition, each.first))
        rows = [_held_row(each) for each in found]
        if options.json:
            print_json({"pending": rows, "after": behind})
        else:
            _show(rows, PENDING_COLUMNS, "nobody has any", behind)

    return with_client(options, work)


def trace(
    name: str,
    offset: int,
    /,
    *,
    partition: int = 0,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Show where a message is, and what has happened to it.

    Parameters
    ----------
    offset
        Its place in its partition, as publishing it has said.
    """
    return show_trace(_queue(name), name, partition, offset, options)


def show_trace(find: Find, name: str, partition: int, offset: int, options: Options) -> int:
    """See `trace`."""

    async def work(client: Client) -> None:
        found = await (await find(client)).trace(partition, offset)
        if options.json:
            print_json(asdict(found))
            return
        rows = [
            {
                "time": time_of(each.at_ms),
                "what": f"{each.what} to {each.queue}" if each.queue else each.what,
                "consumer": each.consumer or None,
                "deliveries": each.deliveries or None,
                "until": time_of(each.until_ms),
                "why": each.why or None,
            }
            for each in found.events
        ]
        if found.published_ms is not None:
            rows.insert(0, {"time": time_of(found.published_ms), "what": "published"})
        print(f"message {offset} of {name}, partition {partition}: {found.state}")
        if rows:
            print_table(rows, TRACE_COLUMNS)
        for line in forgotten(found):
            print(line)

    return with_client(options, work)


def _queue(name: str) -> Find:
    return lambda client: client.queue(name, create=False)


def forgotten(found: Trace) -> list[str]:
    """What has to be said of what is not known any more."""
    began_ms = found.published_ms or 0
    if began_ms < found.known_since_ms:
        return [f"nothing is known any more of what happened before {time_of(found.known_since_ms)}"]
    if began_ms < found.acks_since_ms and found.state == "gone":
        return [f"acknowledgements are not known any more from before {time_of(found.acks_since_ms)}"]
    return []


def moment(text: str) -> datetime:
    """A time, or how long ago it was. Raises ValueError."""
    match = DURATION.fullmatch(text)
    if match is not None:
        return datetime.now(UTC) - timedelta(milliseconds=float(match[1]) * DURATION_MS[match[2]])
    try:
        found = datetime.fromisoformat(text)
    except ValueError:
        raise ValueError(f"a time is written 2026-01-31T12:00:00Z, or 15m for so long ago, not {text!r}") from None
    return found if found.tzinfo is not None else found.replace(tzinfo=UTC)


def time_of(milliseconds: int | None) -> str | None:
    """Milliseconds since 1970 as people read them, and as `moment` takes them."""
    if milliseconds is None:
        return None
    try:
        when = datetime.fromtimestamp(milliseconds / 1_000, UTC)
    except (ValueError, OverflowError, OSError):  # a producer's timestamp can be after the year 9999
        return str(milliseconds)
    return when.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def message_fields(message: Peeked) -> dict[str, Any]:
    """A message with its state, for JSON; what does not apply to it is left out."""
    more = {
        "state": message.state,
        "deliveries": message.deliveries,
        "first_delivery_ms": message.first_delivery_ms,
        "consumer": message.consumer or None,
        "lease_id": message.lease_id,
        "leased_ms": message.leased_ms,
        "until_ms": message.until_ms,
        "expires_at_ms": message.expires_at_ms,
    }
    return fields_of(message) | {name: value for name, value in more.items() if value is not None}


async def _gather(
    page: Callable[[int, str | None], Awaitable[Page[T]]], limit: int, after: str | None
) -> tuple[list[T], str | None]:
    """As many as are wanted, or all there are; and where to go on."""
    found: list[T] = []
    while True:
        some = await page(limit - len(found), after)
        found += some.items
        after = some.after
        if after is None or len(found) >= limit:
            return found, after


def _show(rows: list[dict[str, Any]], columns: tuple[str, ...], none: str, behind: str | None) -> None:
    if rows:
        print_table(rows, columns)
    else:
        print(none)
    if behind is not None:
        print(f"there may be more: --after {behind}")


def _message_row(message: Peeked) -> dict[str, Any]:
    return {
        "partition": message.partition,
        "offset": message.offset,
        "published": time_of(message.timestamp_ms),
        "state": message.state,
        "deliveries": message.deliveries,
        "consumer": message.consumer or None,
        "until": time_of(message.until_ms),
        "key": None if message.key is None else _short(message.key),
        "value": _short(message.value),
    }


def _held_row(held: Held) -> dict[str, Any]:
    return {
        "consumer": held.consumer,
        "partition": held.partition,
        "first": held.first,
        "last": held.last,
        "messages": held.count,
        "deliveries": held.deliveries,
        "idle_s": held.idle_ms / 1_000,
        "until": time_of(held.deadline_ms),
    }


def _short(data: bytes) -> str:
    """The beginning of a value, on one line."""
    text = data[: 4 * VALUE_CHARACTERS].decode(errors="replace")
    line = "".join(each if each.isprintable() else "·" for each in text)
    return line if len(line) <= VALUE_CHARACTERS else line[: VALUE_CHARACTERS - 1] + "…"
