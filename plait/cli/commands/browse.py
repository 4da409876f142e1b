"""`plait queue peek`, `pending` and `trace`: inspect messages without consuming them.

The `plait subscription` and `plait topic` commands of the same names share the `show_*` functions.
`@connected` opens a client and passes it as the first argument, so callers leave that argument out.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from typing import Annotated, Any, TypeVar

from cyclopts import Parameter

from plait import Client, Page, PeekedMessage, PendingRange, Trace
from plait.browsing.scan import read_message
from plait.cli.common.completers import QueueName
from plait.cli.common.message_source import MessageSource
from plait.cli.common.message_text import describe_content, optional_time
from plait.cli.common.options import DEFAULT_OPTIONS, NOT_GIVEN, Duration, Options
from plait.cli.common.output import print_json, print_line, print_table
from plait.cli.common.peek import PeekOptions, StateFilter, print_page, show_scan
from plait.cli.common.session import connected, usage_error, with_client
from plait.cli.common.warnings import warn_left_out
from plait.client.queues.admin import list_consumers
from plait.client.queues.browse import Browsable, State

T = TypeVar("T")
OpenTarget = Callable[[Client], Awaitable[Browsable]]
"""Opens the queue or shared subscription to inspect."""
TRACE_COLUMNS = ("time", "event", "consumer", "deliveries", "until", "reason")
PENDING_COLUMNS = ("consumer", "partition", "first", "last", "messages", "deliveries", "idle_s", "until", "client")
Next = Annotated[
    bool, Parameter(name="--next", negative="", help="Show only ready messages, in the order of their delivery.")
]
Idle = Annotated[
    Duration, Parameter(help="Only messages left unacknowledged for at least this long, such as 30s or 15m.")
]


@Parameter(name="*")
@dataclass(frozen=True)
class PendingOptions:
    consumer: Annotated[str | None, Parameter(help="Only messages held by this consumer.")] = None
    idle: Idle = NOT_GIVEN
    max_: Annotated[
        int,
        Parameter(
            name=["--max", "-n"],
            help="Maximum number of rows. Each row covers a range of messages delivered together.",
        ),
    ] = 1_000
    partition: Annotated[int | None, Parameter(help="Only messages in this partition.")] = None
    after: Annotated[str | None, Parameter(help="Continue from the cursor printed with the previous page.")] = None


def peek(
    name: QueueName,
    /,
    *,
    next_: Next = False,
    state: StateFilter = None,
    flags: PeekOptions = PeekOptions(),  # noqa: B008 - frozen
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Show, search or follow a queue's messages without consuming them.

    Parameters
    ----------
    name
        Queue name.
    """
    return show_messages(_queue(name), next_, state, flags, options)


def show_messages(
    open_target: OpenTarget, next_: bool, state: State | None, flags: PeekOptions, options: Options
) -> int:
    """Run `peek` on a queue or shared subscription and return the exit code."""
    if not next_:  # only --next lists in delivery order, which the broker supplies
        return show_scan(open_target, state, flags, options)
    try:
        filters = flags.delivery_order_filters()
    except ValueError as error:
        return usage_error(str(error))

    async def work(client: Client) -> None:
        target = await open_target(client)

        async def fetch_page(limit: int, after: str | None) -> Page[PeekedMessage]:
            return await target.peek(limit, order="delivery", state=state, after=after, **filters)

        messages, cursor = await _fetch_pages(fetch_page, flags.limit, flags.after)
        print_page(messages, cursor, flags, options)

    return with_client(options, work)


def pending(
    name: QueueName,
    /,
    *,
    flags: PendingOptions = PendingOptions(),
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Show a queue's leased (unacknowledged) messages by consumer.

    Parameters
    ----------
    name
        Queue name.
    """
    return show_pending(_queue(name), flags, options)


@connected
async def show_pending(client: Client, open_target: OpenTarget, flags: PendingOptions, options: Options) -> None:
    """Run `pending` on a queue or shared subscription."""
    # `flags.idle` is in milliseconds. It is NOT_GIVEN without --idle, and None for `--idle none`.
    idle_s = 0.0 if flags.idle is None or flags.idle == NOT_GIVEN else flags.idle / 1_000
    target = await open_target(client)

    async def fetch_page(limit: int, after: str | None) -> Page[PendingRange]:
        return await target.pending(
            limit, consumer=flags.consumer, idle_s=idle_s, partition=flags.partition, after=after
        )

    ranges, cursor = await _fetch_pages(fetch_page, flags.max_, flags.after)
    ranges.sort(key=lambda leased: (leased.consumer, leased.partition, leased.first))
    consumers = await list_consumers(client._connection, target.name, target._subscription) if ranges else []
    clients = {owner: consumer.client_name or consumer.address for consumer in consumers for owner in consumer.ids}
    rows = [_pending_row(leased) | {"client": clients.get(leased.consumer)} for leased in ranges]
    if options.json:
        print_json({"pending": rows, "after": cursor})
        return
    if rows:
        print_table(rows, PENDING_COLUMNS)
    else:
        print_line("no leased messages")
    if cursor is not None:
        print_line(f"next page: --after {cursor}")


def trace(name: QueueName, offset: int, /, *, partition: int = 0, options: Options = DEFAULT_OPTIONS) -> int:
    """Show a message's state, delivery history and content.

    Parameters
    ----------
    name
        Queue name.
    offset
        Offset of the message, as printed by publish or peek.
    partition
        Partition of the message. A dead letter has it in the header plait.dead-letter.partition.
    """
    return show_trace(_queue(name), name, partition, offset, options)


@connected
async def show_trace(
    client: Client, open_target: OpenTarget, name: str, partition: int, offset: int, options: Options
) -> None:
    """Run `trace` on a queue or shared subscription."""
    target = await open_target(client)
    history = await target.trace(partition, offset)
    if options.json:
        print_json(asdict(history))
        return
    rows = [
        {
            "time": optional_time(event.at_ms),
            "event": f"{event.what} to {event.queue}" if event.queue else event.what,
            "consumer": event.consumer or None,
            "deliveries": event.deliveries or None,
            "until": optional_time(event.until_ms),
            "reason": event.why or None,
        }
        for event in history.events
    ]
    if history.published_ms is not None:
        rows.insert(0, {"time": optional_time(history.published_ms), "event": "published"})
    print_line(f"message {offset} of {name}, partition {partition}: {history.state}")
    if rows:
        print_table(rows, TRACE_COLUMNS)
    for line in history_gaps(history):
        print_line(line)
    if message := await read_message(MessageSource(client, target), partition, offset):
        print("", *describe_content(message.record), sep="\n")


def _queue(name: str) -> OpenTarget:
    return lambda client: client.queue(name, create=False)


def history_gaps(history: Trace) -> list[str]:
    """Return notices about parts of the message's history that the broker no longer has."""
    published_ms = history.published_ms or 0  # an unknown time counts as the oldest possible
    if published_ms < history.known_since_ms:
        return [f"history before {optional_time(history.known_since_ms)} is no longer available"]
    # The broker discards acks sooner than other events. "gone" means that it no longer knows the outcome.
    if published_ms < history.acks_since_ms and history.state == "gone":
        return [f"acknowledgements before {optional_time(history.acks_since_ms)} are no longer available"]
    return []


async def _fetch_pages(
    fetch_page: Callable[[int, str | None], Awaitable[Page[T]]], limit: int, after: str | None
) -> tuple[list[T], str | None]:
    """Fetch up to `limit` items page by page. Return the items and the next cursor."""
    items: list[T] = []
    while True:
        result = await fetch_page(limit - len(items), after)
        items += result.items
        after = result.after
        if after is None or len(items) >= limit:
            warn_left_out(result.unavailable)
            return items, after


def _pending_row(leased: PendingRange) -> dict[str, Any]:
    return {
        "consumer": leased.consumer,
        "partition": leased.partition,
        "first": leased.first,
        "last": leased.last,
        "messages": leased.count,
        "deliveries": leased.deliveries,
        "idle_s": leased.idle_ms / 1_000,
        "until": optional_time(leased.deadline_ms),
    }
