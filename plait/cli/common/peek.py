"""The flags, search and output that `peek` has for queues, shared subscriptions and topics.

`peek` shows messages without consuming them. Normally it scans the partitions, page by page. With --next, a flag
of the calling commands, it lists the messages in the order in which they would be delivered.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, Literal

import trio
from cyclopts import Group, Parameter
from msgspec.structs import replace

from plait import Client, PeekedMessage, Received, Topic
from plait.browsing.scan import Query, ScanPage, scan
from plait.browsing.search import Search
from plait.cli.common.message_format import to_json_fields
from plait.cli.common.message_source import MessageSource
from plait.cli.common.message_text import describe_content, optional_time, table_cells
from plait.cli.common.options import Options, flags_given, parse_header, parse_past_time
from plait.cli.common.output import format_cell, print_json, print_line, print_table
from plait.cli.common.pipes import stop_without_reader
from plait.cli.common.session import usage_error, with_client
from plait.cli.common.warnings import warn_left_out
from plait.client.queues.browse import Browsable, State
from plait.common.plural import plural
from plait.common.progress import Progress
from plait.common.times import format_time

OpenSource = Callable[[Client], Awaitable[Browsable | Topic]]
DEFAULT_LIMIT = 20
DEFAULT_SCAN_MESSAGES = 1_000_000
PAGE_MESSAGES = 1_000
POLL_S = 0.5
COLUMNS = (
    "partition",
    "offset",
    "published",
    "state",
    "deliveries",
    "consumer",
    "until",
    "key",
    "headers",
    "value",
    "error",
)
OPTIONAL_COLUMNS = ("headers", "error")
"""The columns that are left out if they are empty in every row. On a terminal, any empty column is left out."""

FILTERS = Group("Filters", sort_key=50)
StateFilter = Annotated[
    State | None,
    Parameter(
        group=FILTERS,
        help="Only messages in this state. 'waiting' is behind an earlier message of its message group; "
        "'held' is part of an unfinished transaction.",
    ),
]


def _time_ms(text: str | None) -> int | None:
    return None if text is None else round(parse_past_time(text).timestamp() * 1_000)


def _filter(text: str, metavar: str) -> Parameter:
    return Parameter(group=FILTERS, help=text, metavar=metavar)


@Parameter(name="*")
@dataclass(frozen=True)
class PeekOptions:
    order: Annotated[
        Literal["offset", "oldest", "newest"],
        Parameter(help="'offset' lists each partition in turn; 'oldest' and 'newest' merge them by timestamp."),
    ] = "offset"
    follow: Annotated[
        bool, Parameter(name=["--follow", "-f"], negative="", help="Print new messages until Ctrl-C or --max.")
    ] = False
    full: Annotated[
        bool, Parameter(negative="", help="Print each message with all its headers and its formatted body.")
    ] = False
    max_: Annotated[
        int | None, Parameter(name=["--max", "-n"], help="Maximum number of messages. Default 20.")
    ] = None
    scan: Annotated[
        int | None,
        Parameter(help="Stop after scanning about this many messages. Default 1,000,000; with --json, no limit."),
    ] = None
    after: Annotated[str | None, Parameter(help="Continue from the cursor printed with the previous page.")] = None
    key: Annotated[str | None, _filter("Only messages with this key.", "KEY")] = None
    header: Annotated[
        str | None, _filter("Only messages with this header, attribute, field or property.", "NAME[=VALUE]")
    ] = None
    text: Annotated[str | None, _filter("Only messages with this text in the body, key or a header.", "TEXT")] = (
        None
    )
    since: Annotated[
        str | None, _filter("Only messages published since this time (2026-01-31T12:00:00Z) or age (15m).", "TIME")
    ] = None
    until: Annotated[str | None, _filter("Only messages published before this time or age.", "TIME")] = None
    offset: Annotated[
        int | None, _filter("Start at this offset in each partition; -10 is ten before the end.", "OFFSET")
    ] = None
    partition: Annotated[int | None, _filter("Only messages in this partition.", "NUMBER")] = None

    @property
    def limit(self) -> int:
        if self.max_ is not None:
            return self.max_
        return sys.maxsize if self.follow else DEFAULT_LIMIT

    def query(self) -> Query:
        """Build the search. Raises ValueError for a malformed value, or flags that contradict each other."""
        for flag, value in (("--max", self.max_), ("--scan", self.scan)):
            if value is not None and value < 1:
                raise ValueError(f"{flag} must be at least 1, got {value}")
        if self.follow and (self.order == "newest" or self.until or self.scan):
            raise ValueError("--follow prints messages as they arrive; omit --order newest, --until and --scan")
        header, header_value = self._header()
        since_ms = _time_ms(self.since)
        until_ms = _time_ms(self.until)
        key = None if self.key is None else os.fsencode(self.key)
        search = Search(key, header, header_value, os.fsencode(self.text or ""), since_ms, until_ms)
        order = "tail" if self.follow else self.order
        return Query(self.limit, order, search, self.partition, self.offset, self.after or "")

    def delivery_order_filters(self) -> dict[str, Any]:
        """Return the keyword arguments with which --next calls `Queue.peek`. Raises ValueError."""
        scan_only_flags = {"--order", "--follow", "--scan", "--key", "--text"}
        if unsupported := [flag for flag in flags_given(self) if flag in scan_only_flags]:
            raise ValueError(f"--next lists messages in delivery order; omit {', '.join(unsupported)}")
        header, value = self._header()
        return {
            "header": header if value is None else (header, value),
            "since": None if self.since is None else parse_past_time(self.since),
            "until": None if self.until is None else parse_past_time(self.until),
            "from_offset": self.offset or 0,
            "partition": self.partition,
        }

    def _header(self) -> tuple[str, bytes | None]:
        """Return the name in --header, and its value if one is given."""
        if self.header and "=" in self.header:
            return parse_header(self.header)
        return self.header or "", None


def show_scan(open_target: OpenSource, state: State | None, flags: PeekOptions, options: Options) -> int:
    """Run `peek` without --next (which lists in delivery order), and return the exit code."""
    try:
        query = flags.query()
    except ValueError as error:
        return usage_error(str(error))

    async def work(client: Client) -> None:
        source = MessageSource(client, await open_target(client), state or "")
        if flags.follow:
            await _follow(source, query, flags, options)
        else:
            await _search(source, query, flags, options)

    return with_client(options, work)


def print_page(
    messages: Sequence[Received],
    cursor: str | None,
    flags: PeekOptions,
    options: Options,
    scanned: int | None = None,
) -> None:
    """Print messages and the next page's cursor. `scanned` is how many messages a search has looked at."""
    if options.json:
        page = {"messages": [_json_fields(message) for message in messages], "after": cursor}
        print_json(page if scanned is None else page | {"scanned": scanned})
        return
    if not messages:
        print_line("no matching messages" if cursor is None else "no matching messages so far")
        # A newest-first scan ignores everything after the first message whose timestamp reaches --until.
        if flags.order == "newest" and flags.until and cursor is None:
            print_line("if timestamps are out of order, try --order oldest, which does not stop at a later one")
    elif flags.full:
        for message in messages:
            _print_whole(message)
    else:
        _print_rows([_row(message) for message in messages])
    if scanned is not None:
        print_line(f"scanned {plural(scanned, 'message')}")
    if cursor is not None:
        print_line(f"next page: --after {cursor}")


async def _search(source: MessageSource, query: Query, flags: PeekOptions, options: Options) -> None:
    scan_max = flags.scan or (sys.maxsize if options.json else DEFAULT_SCAN_MESSAGES)
    messages: list[Received] = []
    scanned = 0
    # Only a filter on the key, a header or text counts as a search, to which `scan_max` applies.
    is_search = query.search.reads_content
    with Progress("scanning", None, quiet=not is_search) as progress:
        while True:
            scan_budget = scan_max - scanned if is_search else sys.maxsize
            page = await _next_page(
                source, replace(query, scan_max=scan_budget), limit=query.limit - len(messages)
            )
            messages += _messages(page)
            scanned += page.scanned
            progress.advance(page.scanned)
            has_scanned_enough = is_search and scanned >= scan_max
            # `page.after` is the cursor for the next page, or None at the end.
            if page.after is None or len(messages) >= query.limit or has_scanned_enough:
                break
            # The cursor has not moved, because the user's quota is throttling the reads.
            if page.after == query.after:
                await trio.sleep(POLL_S)
            query = replace(query, after=page.after)
    warn_left_out(page.unavailable)
    print_page(messages, page.after, flags, options, scanned if is_search else None)


async def _follow(source: MessageSource, query: Query, flags: PeekOptions, options: Options) -> None:
    stop_without_reader()
    messages_left = query.limit
    left_out: list[int] = []  # the unavailable partitions of the last warning
    while True:
        page = await _next_page(source, query, messages_left)
        if page.unavailable != left_out:
            left_out = page.unavailable
            warn_left_out(left_out)
        for message in _messages(page):
            if options.json:
                print_json(_json_fields(message))
            elif flags.full:
                _print_whole(message)
            else:
                _print_briefly(_row(message))
        sys.stdout.flush()
        messages_left -= len(page.messages)
        if not messages_left:
            return
        # Wait if the scan has reached the end, or has made no progress.
        if not page.remaining or page.after == query.after:
            await trio.sleep(POLL_S)
        query = replace(query, after=page.after or "")


async def _next_page(source: MessageSource, query: Query, limit: int) -> ScanPage:
    name = source.target.name
    description = await source.client._look_up(name)
    query = replace(query, limit=min(limit, PAGE_MESSAGES))
    return await scan(
        source, name, description.details["id"], description.partitions, query, description.unavailable
    )


def _messages(page: ScanPage) -> list[Received]:
    # For a queue or shared subscription, `delivery` is the message with its delivery state. A topic has none.
    return [match.delivery or Received(match.record, match.partition) for match in page.messages]


def _print_whole(message: Received) -> None:
    state = f"  {message.state}, deliveries: {message.deliveries}" if isinstance(message, PeekedMessage) else ""
    place = f"{message.partition}:{message.offset}  {format_time(message.timestamp_ms)}"
    print(place + state, *(f"  {line}" for line in describe_content(message._record)), "", sep="\n")


def _print_rows(rows: list[dict[str, Any]]) -> None:
    """Print a table or, if the terminal is too narrow for it, a few lines per message."""
    is_terminal = sys.stdout.isatty()
    omitted_if_empty = COLUMNS if is_terminal else OPTIONAL_COLUMNS
    columns = []
    width = 0
    for column in COLUMNS:
        if column not in rows[0]:  # a topic's rows have no delivery state
            continue
        if column in omitted_if_empty and all(row[column] is None for row in rows):
            continue
        columns.append(column)
        widest_cell = max(len(format_cell(row[column])) for row in rows)
        width += max(len(column), widest_cell) + 3  # with the padding
    if not is_terminal or width <= shutil.get_terminal_size().columns:
        print_table(rows, columns)
        return
    for row in rows:
        _print_briefly(row)


def _print_briefly(row: dict[str, Any]) -> None:
    details = [f"{name}: {row[name]}" for name in ("deliveries", "consumer", "until") if row.get(name)]
    heading = [f"{row['partition']}:{row['offset']}", row["published"], row.get("state"), *details]
    print_line("  ".join(filter(None, heading)))
    for name in ("key", "headers", "value", "error"):
        if row[name]:
            print_line(f"  {name}: {row[name]}")


def _row(message: Received) -> dict[str, Any]:
    row: dict[str, Any] = {"partition": message.partition, "offset": message.offset}
    row |= {"published": format_time(message.timestamp_ms)} | table_cells(message._record)
    if isinstance(message, PeekedMessage):
        row |= {"state": message.state, "deliveries": message.deliveries, "consumer": message.consumer or None}
        row["until"] = optional_time(message.until_ms)
    return row


def _json_fields(message: Received) -> dict[str, Any]:
    """Return the fields of a message and its delivery state, omitting unset ones."""
    if not isinstance(message, PeekedMessage):
        return to_json_fields(message)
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
