"""`plait queue`: manage queues and their messages."""

from __future__ import annotations

from typing import Literal

from cyclopts import App

from plait.cli.commands import resource
from plait.cli.commands.resource import add_commands
from plait.cli.common.completers import QueueName
from plait.cli.common.delivery_options import DispatchFlags, TimingFlags
from plait.cli.common.options import DEFAULT_OPTIONS, NOT_GIVEN, Duration, Options, Pairs, Size

app = App(name="queue", help="Manage queues and their messages.")
# The commands that handle messages are imported on first use, so that the others start sooner.
app.command(
    "plait.cli.commands.queue_admin:purge",
    name="purge",
    help="Delete all messages of a queue except those delivered and awaiting acknowledgement.\n\n"
    "The queue, its settings and messages published after the purge are kept.",
)
app.command(
    "plait.cli.commands.queue_admin:redrive",
    name="redrive",
    help="Move dead letters back to their source queues and shared subscriptions.\n\n"
    "The redrive runs in the broker and continues after Ctrl-C.",
)
app.command(
    "plait.cli.commands.queue_admin:claim",
    name="claim",
    help="Requeue messages that stalled consumers have received but not acknowledged.",
)
app.command(
    "plait.cli.commands.queue_export:export",
    name="export",
    help="Write all messages of a queue to a file, including delayed and leased ones, without consuming them.",
)
app.command(
    "plait.cli.commands.queue_import:import_",
    name="import",
    help="Add the messages of an exported queue to a queue, with their due times and expiry.",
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
    dead_letter: QueueName | None = None,
    dead_letter_exchange: str | None = None,
    dead_letter_routing_key: str | None = None,
    max_record_bytes: Size = NOT_GIVEN,
    setting: Pairs = None,
    timing: TimingFlags = TimingFlags(),  # noqa: B008 - frozen
    dispatch: DispatchFlags = DispatchFlags(),  # noqa: B008 - frozen
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Create a queue. Succeeds if it already exists with the settings given.

    Parameters
    ----------
    name
        Queue name: up to 255 bytes of UTF-8.
    partitions
        Number of partitions. Ordering and limits apply per partition. Default 1.
    lease
        Time to acknowledge a message before it is redelivered (visibility timeout). Default 30s.
    max_deliveries
        Delivery attempts before a message is dead-lettered, or dropped without --dead-letter. Default unlimited.
    max_backlog_records
        Maximum backlog per partition, in messages. Default unlimited.
    max_backlog_bytes
        Maximum backlog per partition, in bytes. Default unlimited.
    overflow
        Overflow policy when the queue is full. Default refuse.
    dead_letter
        Name of the dead-letter queue.
    dead_letter_exchange
        Exchange that routes dead letters, instead of --dead-letter. "" is the default exchange.
    dead_letter_routing_key
        Routing key for --dead-letter-exchange. Defaults to each message's own.
    max_record_bytes
        Maximum message size. Defaults to the broker's limit.
    setting
        Any other queue setting, as NAME=VALUE. Repeatable.
    """
    settings = {
        "partitions": NOT_GIVEN if partitions is None else partitions,
        "lease_ms": lease,
        "max_deliveries": NOT_GIVEN if max_deliveries is None else max_deliveries,
        "max_backlog_records": NOT_GIVEN if max_backlog_records is None else max_backlog_records,
        "max_backlog_bytes": max_backlog_bytes,
        "overflow": NOT_GIVEN if overflow is None else overflow,
        "dead_letter": NOT_GIVEN if dead_letter is None else dead_letter,
        "dead_letter_exchange": NOT_GIVEN if dead_letter_exchange is None else dead_letter_exchange,
        "dead_letter_routing_key": NOT_GIVEN if dead_letter_routing_key is None else dead_letter_routing_key,
        **timing.to_settings(),
        **dispatch.to_settings(),
        "max_record_bytes": max_record_bytes,
    }
    return resource.create(options, "queue", name, settings, setting)


app.command(
    "plait.cli.commands.browse:peek",
    name="peek",
    help="Show, search or follow a queue's messages without consuming them.",
)
app.command(
    "plait.cli.commands.browse:pending",
    name="pending",
    help="Show a queue's leased (unacknowledged) messages by consumer.",
)
app.command(
    "plait.cli.commands.browse:trace", name="trace", help="Show a message's state, delivery history and content."
)
add_commands(
    app,
    "queue",
    listed=" with their backlogs",
    shown="settings, backlog and leases",
    example="lease_ms=60s max_backlog_records=none",
)


@app.command
def pause(name: QueueName, /, *, options: Options = DEFAULT_OPTIONS) -> int:
    """Pause delivery. The queue still accepts publishes, and delivered messages can still be acknowledged.

    Parameters
    ----------
    name
        Queue name.
    """
    return resource.pause(options, name, paused=True)


@app.command
def resume(name: QueueName, /, *, options: Options = DEFAULT_OPTIONS) -> int:
    """Resume delivery from a paused queue.

    Parameters
    ----------
    name
        Queue name.
    """
    return resource.pause(options, name, paused=False)
