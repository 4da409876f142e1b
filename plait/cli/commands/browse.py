"""`plait queue peek`, `pending` and `trace`: inspect messages without consuming them.

The `plait subscription` commands of the same names share the `show_*` functions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from typing import Annotated, Any, TypeVar

from cyclopts import Group, Parameter

from plait import Client, Page, PeekedMessage, PendingRange, Trace
from plait.cli.common.message_format import to_json_fields
from plait.cli.common.options import (
    DEFAULT_OPTIONS,
    NOT_GIVEN,
    Duration,
    Options,
    parse_header,
    parse_past_time,
)
from plait.cli.common.output import print_json, print_line, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.client.queues.browse import Browsable, State
from plait.wire.headers.dead_letters import shorten_error

T = TypeVar("T")
OpenTarget = Callable[[Client], Awaitable[Browsable]]
"""Opens the queue or shared subscription to inspect."""
DEFAULT_PEEK_LIMIT = 20
VALUE_CHARACTERS = 60
"""Keys and values in a table are truncated to this length."""
PEEK_COLUMNS = ("partition", "offset", "published", "state", "deliveries", "consumer", "until", "key", "value")
TRACE_COLUMNS = ("time", "event", "consumer", "deliveries", "until", "reason")
PENDING_COLUMNS = ("consumer", "partition", "first", "last", "messages", "deliveries", "idle_s", "until")


@Parameter(name="*", group=Group("Filters", sort_key=50))
@dataclass(frozen=True)
class PeekOptions:
    state: Annotated[
        State | None,
        Parameter(
            help=(
                "Only messages in this state. 'waiting' is behind an earlier message of its message group; "
                "'held' is part of an unfinished transaction."
            )
        ),
    ] = None
    header: Annotated[
        str | None, Parameter(metavar="NAME[=VALUE]", help="Only messages with this header: NAME or NAME=VALUE.")
    ] = None
    since: Annotated[
        str | None,
        Parameter(
            metavar="TIME", help="Only messages published since this time (2026-01-31T12:00:00Z) or age (15m)."
        ),
    ] = None
    until: Annotated[
        str | None, Parameter(metavar="TIME", help="Only messages published before this time or age.")
    ] = None
    offset: Annotated[int, Parameter(help="Start at this offset.")] = 0
    partition: Annotated[int | None, Parameter(help="Only messages in this partition.")] = None

    def to_kwargs(self) -> dict[str, Any]:
        """Return keyword arguments for `Queue.peek`. Raises ValueError for a malformed time or header."""
        header: str | tuple[str, bytes] | None = self.header
        if self.header is not None and "=" in self.header:
            header = parse_header(self.header)
        return {
            "state": self.state,
            "header": header,
            "since": None if self.since is None else parse_past_time(self.since),
            "until": None if self.until is None else parse_past_time(self.until),
            "from_offset": self.offset,
            "partition": self.partition,
        }


def peek(
    name: str,
    /,
    *,
    next_: Annotated[bool, Parameter(name="--next", negative="")] = False,
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = DEFAULT_PEEK_LIMIT,
    after: str | None = None,
    filters: PeekOptions = PeekOptions(),
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Show a queue's messages without consuming them.

    Parameters
    ----------
    name
        Queue name.
    next_
        Show only ready messages, in delivery order. By default all messages are shown, oldest first.
    max_
        Maximum number of messages.
    after
        Continue from the cursor printed with the previous page.
    """
    return show_messages(_queue(name), next_, max_, after, filters, options)


def show_messages(
    open_target: OpenTarget, next_: bool, max_: int, after: str | None, filters: PeekOptions, options: Options
) -> int:
    """Run `peek` on a queue or shared subscription and return the exit code."""
    try:
        kwargs = filters.to_kwargs()
    except ValueError as error:
        return usage_error(str(error))

    async def work(client: Client) -> None:
        target = await open_target(client)

        async def page(limit: int, after: str | None) -> Page[PeekedMessage]:
            return await target.peek(limit, order="delivery" if next_ else "offset", after=after, **kwargs)

        found, cursor = await _fetch_pages(page, max_, after)
        if options.json:
            print_json({"messages": [message_fields(each) for each in found], "after": cursor})
        else:
            rows = [_message_row(each) | {"error": _error_summary(each)} for each in found]
            columns = (*PEEK_COLUMNS, "error") if any(row["error"] for row in rows) else PEEK_COLUMNS
            _show(rows, columns, "no matching messages", cursor)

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
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Show a queue's leased (unacknowledged) messages by consumer.

    Parameters
    ----------
    name
        Queue name.
    consumer
        Only messages held by this consumer.
    idle
        Only messages left unacknowledged for at least this long, such as 30s or 15m.
    max_
        Maximum number of rows. Each row covers a range of messages delivered together.
    partition
        Only messages in this partition.
    after
        Continue from the cursor printed with the previous page.
    """
    return show_pending(_queue(name), consumer, idle, max_, partition, after, options)


@connected
async def show_pending(
    client: Client,
    open_target: OpenTarget,
    consumer: str | None,
    idle: int | None,
    max_: int,
    partition: int | None,
    after: str | None,
    options: Options,
) -> None:
    """Run `pending` on a queue or shared subscription."""
    idle_s = 0.0 if idle in (None, NOT_GIVEN) else idle / 1_000
    target = await open_target(client)

    async def page(limit: int, after: str | None) -> Page[PendingRange]:
        return await target.pending(limit, consumer=consumer, idle_s=idle_s, partition=partition, after=after)

    found, cursor = await _fetch_pages(page, max_, after)
    found.sort(key=lambda each: (each.consumer, each.partition, each.first))
    rows = [_pending_row(each) for each in found]
    if options.json:
        print_json({"pending": rows, "after": cursor})
    else:
        _show(rows, PENDING_COLUMNS, "no leased messages", cursor)


def trace(name: str, offset: int, /, *, partition: int = 0, options: Options = DEFAULT_OPTIONS) -> int:
    """Show a message's state and delivery history.

    Parameters
    ----------
    name
        Queue name.
    offset
        Offset of the message, as printed by publish or peek.
    partition
        Partition of the message.
    """
    return show_trace(_queue(name), name, partition, offset, options)


@connected
async def show_trace(
    client: Client, open_target: OpenTarget, name: str, partition: int, offset: int, options: Options
) -> None:
    """Run `trace` on a queue or shared subscription and return the exit code."""
    found = await (await open_target(client)).trace(partition, offset)
    if options.json:
        print_json(asdict(found))
        return
    rows = [
        {
            "time": format_time(each.at_ms),
            "event": f"{each.what} to {each.queue}" if each.queue else each.what,
            "consumer": each.consumer or None,
            "deliveries": each.deliveries or None,
            "until": format_time(each.until_ms),
            "reason": each.why or None,
        }
        for each in found.events
    ]
    if found.published_ms is not None:
        rows.insert(0, {"time": format_time(found.published_ms), "event": "published"})
    print_line(f"message {offset} of {name}, partition {partition}: {found.state}")
    if rows:
        print_table(rows, TRACE_COLUMNS)
    for line in history_gaps(found):
        print_line(line)


def _error_summary(message: PeekedMessage) -> str | None:
    """Return a dead letter's error text on one line. --json prints all of it."""
    return shorten_error(" ".join(message.dead_letter_error.split()), 2 * VALUE_CHARACTERS) or None


def _queue(name: str) -> OpenTarget:
    return lambda client: client.queue(name, create=False)


def history_gaps(found: Trace) -> list[str]:
    """Return notices about parts of the message's history that the broker no longer has."""
    published_ms = found.published_ms or 0
    if published_ms < found.known_since_ms:
        return [f"history before {format_time(found.known_since_ms)} is no longer available"]
    if published_ms < found.acks_since_ms and found.state == "gone":
        return [f"acknowledgements before {format_time(found.acks_since_ms)} are no longer available"]
    return []


def format_time(milliseconds: int | None) -> str | None:
    """Format Unix milliseconds as an ISO 8601 time in UTC."""
    if milliseconds is None:
        return None
    try:
        when = datetime.fromtimestamp(milliseconds / 1_000, UTC)
    except (ValueError, OverflowError, OSError):  # a producer's timestamp can be after the year 9999
        return str(milliseconds)
    return when.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def message_fields(message: PeekedMessage) -> dict[str, Any]:
    """Return the JSON fields of a message and its delivery state, omitting unset fields."""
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
    return to_json_fields(message) | {name: value for name, value in more.items() if value is not None}


async def _fetch_pages(
    page: Callable[[int, str | None], Awaitable[Page[T]]], limit: int, after: str | None
) -> tuple[list[T], str | None]:
    """Fetch up to `limit` items page by page. Return the items and the next cursor."""
    found: list[T] = []
    while True:
        result = await page(limit - len(found), after)
        found += result.items
        after = result.after
        if after is None or len(found) >= limit:
            return found, after


def _show(rows: list[dict[str, Any]], columns: tuple[str, ...], empty_text: str, cursor: str | None) -> None:
    if rows:
        print_table(rows, columns)
    else:
        print_line(empty_text)
    if cursor is not None:
        print(f"next page: --after {cursor}")


def _message_row(message: PeekedMessage) -> dict[str, Any]:
    return {
        "partition": message.partition,
        "offset": message.offset,
        "published": format_time(message.timestamp_ms),
        "state": message.state,
        "deliveries": message.deliveries,
        "consumer": message.consumer or None,
        "until": format_time(message.until_ms),
        "key": None if message.key is None else _truncate(message.key),
        "value": _truncate(message.value),
    }


def _pending_row(leased: PendingRange) -> dict[str, Any]:
    return {
        "consumer": leased.consumer,
        "partition": leased.partition,
        "first": leased.first,
        "last": leased.last,
        "messages": leased.count,
        "deliveries": leased.deliveries,
        "idle_s": leased.idle_ms / 1_000,
        "until": format_time(leased.deadline_ms),
    }


def _truncate(data: bytes) -> str:
    """Truncate a key or value to one printable line."""
    text = data[: 4 * VALUE_CHARACTERS].decode(errors="replace")
    line = "".join(each if each.isprintable() else "·" for each in text)
    return line if len(line) <= VALUE_CHARACTERS else line[: VALUE_CHARACTERS - 1] + "…"
