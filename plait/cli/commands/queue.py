"""`plait queue`: create, list, describe and delete queues; what else can be done with them has its own rooms."""

from __future__ import annotations

from typing import Annotated, Literal

from cyclopts import App, Parameter

from plait.cli.commands import resource
from plait.cli.commands.resource import add_commands
from plait.cli.common.delivery_options import Rules, Serving
from plait.cli.common.options import NOT_GIVEN, Duration, Options, Size

app = App(name="queue", help="Create, list, describe and delete queues, and act on what is in them.")
app.command(
    "plait.cli.commands.queue_admin:purge", name="purge", help="Remove all messages of a queue that nobody holds."
)
app.command(
    "plait.cli.commands.queue_admin:redrive",
    name="redrive",
    help="Take dead letters back to where they came from.",
)
app.command(
    "plait.cli.commands.queue_admin:claim",
    name="claim",
    help="Take messages from consumers that hold them for long.",
)


@app.command
def create(
    name: str,
    /,
    *,
    partitions: int | None = None,
    lease: Duration = NOT_GIVEN,
    max_deliveries: int | None = None,
    max_backlog_records: int | None = None,
    max_backlog_bytes: Size = NOT_GIVEN,
    overflow: Literal["refuse", "block", "drop-oldest", "dead-letter"] | None = None,
    dead_letter: str | None = None,
    max_record_bytes: Size = NOT_GIVEN,
    setting: Annotated[list[str] | None, Parameter(negative="")] = None,
    rules: Rules = Rules(),  # noqa: B008 - frozen
    serving: Serving = Serving(),  # noqa: B008 - frozen
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Create a queue; no error if there is one with the same settings.

    Parameters
    ----------
    name
        Letters, digits, dots, dashes and underscores.
    partitions
        More than one: order and limits hold within each. Default 1.
    lease
        How long a consumer has a message before others get it: 250ms, 30s, 15m, 12h. Default 30s.
    max_deliveries
        Deliveries after which a message is given up: it goes to the dead-letter queue, or is gone. Default none.
    max_backlog_records
        Messages per partition that may wait. Default none.
    max_backlog_bytes
        Bytes per partition that may wait. Default none.
    overflow
        What a publish to a full queue meets. Default refuse.
    dead_letter
        The queue that takes what this one gives up.
    max_record_bytes
        Largest record. Default: the broker's limit.
    setting
        Any other setting of a queue, as NAME=VALUE; may be given again.
    """
    given = {
        "partitions": NOT_GIVEN if partitions is None else partitions,
        "lease_ms": lease,
        "max_deliveries": NOT_GIVEN if max_deliveries is None else max_deliveries,
        "max_backlog_records": NOT_GIVEN if max_backlog_records is None else max_backlog_records,
        "max_backlog_bytes": max_backlog_bytes,
        "overflow": NOT_GIVEN if overflow is None else overflow,
        "dead_letter": NOT_GIVEN if dead_letter is None else dead_letter,
        **rules.given(),
        **serving.given(),
        "max_record_bytes": max_record_bytes,
    }
    return resource.create(options, "queue", name, given, setting)


app.command("plait.cli.commands.browse:peek", name="peek", help="Look at messages without taking them.")
app.command(
    "plait.cli.commands.browse:pending", name="pending", help="Show who has which messages, and since when."
)
app.command("plait.cli.commands.browse:trace", name="trace", help="Show what has happened to a message.")
add_commands(
    app,
    "queue",
    listed=" with what waits in them",
    shown="its settings, its backlog and its leases",
    example="lease_ms=60s max_backlog_records=none",
)


@app.command
def pause(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Deliver nothing more from a queue. It takes messages; what consumers hold stays theirs."""
    return resource.pause(options, name, paused=True)


@app.command
def resume(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Deliver again from a queue that was paused."""
    return resource.pause(options, name, paused=False)
