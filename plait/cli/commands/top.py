"""`plait top`: rates, backlog and status of queues, topics and subscriptions."""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING, Annotated

import trio
from cyclopts import Parameter

from plait import Client, TimedOut, Unavailable
from plait.cli.common.options import DEFAULT_OPTIONS, IN_SECONDS, Flag, Options
from plait.cli.common.output import print_json, print_table
from plait.cli.common.server import choose_server
from plait.cli.common.session import usage_error, with_client
from plait.cli.top.figures import Figures, Row, Selection, Sort, cells, columns_for, totals, with_clients
from plait.client.network.address import redact
from plait.client.queues.admin import list_consumers

if TYPE_CHECKING:
    from plait.cli.top.screen import Screen

INTERVAL_S_MIN = 0.1
CACHE_S = 1.1
"""A little longer than a small cluster caches its figures."""
LATE_S = 4.0
"""How long the broker may take before the figures are marked as old."""
PAUSE_PER_REQUEST_TIME = 3
"""In a large cluster, the pause between requests grows to this multiple of their duration."""


def top(
    text: Annotated[str, Parameter(show_default=False)] = "",
    /,
    *,
    sort: Sort = "backlog",
    stuck: Flag = False,
    limit: int | None = None,
    interval: Annotated[float, IN_SECONDS] = 2,
    once: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Show live figures.

    Parameters
    ----------
    text
        Show only the names that contain this text.
    sort
        Column to sort by.
    stuck
        Show only what is stuck.
    limit
        Maximum number of rows.
    interval
        Time between updates, over which rates are measured.
    once
        Print one table and exit, as with --json or when the output is not a terminal.
    """
    if interval < INTERVAL_S_MIN:
        return usage_error(f"--interval must be at least 100ms, got {interval:g}s")
    if limit is not None and limit < 1:
        return usage_error(f"--limit must be at least 1, got {limit}")
    selection, figures = Selection(text, sort, stuck), Figures()

    async def print_once(client: Client) -> None:
        figures.update(await _read_rows(client))
        if not figures.rows:  # the cached figures may predate the first queue
            await trio.sleep(CACHE_S)
            figures.update(await _read_rows(client))
        while figures.rows and not figures.has_rates:  # the broker caches its figures
            await trio.sleep(interval)
            figures.update(await _read_rows(client))
        rows = selection.apply(figures.rows)
        if options.json:
            print_json({"totals": totals(rows), "rows": rows[:limit]})
        elif rows:
            table = [cells(row) for row in rows[:limit]]
            print_table(table, columns_for(rows[:limit]))
        else:
            print("nothing matches" if figures.rows else "no queues or topics")

    async def show_live(client: Client) -> None:
        from plait.cli.top.screen import Screen

        server = choose_server(options)
        title = (server.context_name or redact(server.address)) + (server.namespace and f" ({server.namespace})")
        screen = Screen(title, figures, selection, limit)
        with screen.shown():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_keep_updating, client, figures, screen, interval)
                await screen.interact()
                nursery.cancel_scope.cancel()

    is_live = sys.stdout.isatty() and os.environ.get("TERM") != "dumb" and not (once or options.json)
    return with_client(options, show_live if is_live else print_once, (signal.SIGINT, signal.SIGTERM))


async def _keep_updating(client: Client, figures: Figures, screen: Screen, interval_s: float) -> None:
    updated = trio.current_time()

    async def report_delay() -> None:
        await trio.sleep(LATE_S)
        while True:
            screen.problem = f"no answer from the broker for {trio.current_time() - updated:.0f} s; retrying"
            screen.refresh()
            await trio.sleep(1)

    while True:
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(report_delay)
            while not await _try_update(client, figures):  # noqa: ASYNC110 - a retry
                await trio.sleep(interval_s)
            nursery.cancel_scope.cancel()
        updated, screen.problem = trio.current_time(), ""
        screen.refresh()
        await trio.sleep(max(interval_s, PAUSE_PER_REQUEST_TIME * min(updated - began, 2)))


async def _read_rows(client: Client) -> list[Row]:
    rows = await client.overview()
    has_consumers = any(row["consumers"] for row in rows)
    return with_clients(rows, await list_consumers(client._connection) if has_consumers else [])


async def _try_update(client: Client, figures: Figures) -> bool:
    try:
        figures.update(await _read_rows(client))
    except (Unavailable, TimedOut):
        return False
    return True
