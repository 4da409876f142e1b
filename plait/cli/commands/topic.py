"""`plait topic`: manage topics."""

from __future__ import annotations

from typing import Literal

from cyclopts import App

from plait.cli.commands import resource
from plait.cli.commands.resource import add_commands
from plait.cli.common.completers import TopicName
from plait.cli.common.options import DEFAULT_OPTIONS, NOT_GIVEN, Duration, Options, Pairs, Size
from plait.cli.common.peek import PeekOptions, show_scan

app = App(name="topic", help="Manage topics.")


@app.command
def create(
    name: str,
    /,
    *,
    partitions: int | None = None,
    retention: Duration = NOT_GIVEN,
    retention_bytes: Size = NOT_GIVEN,
    local_retention: Duration = NOT_GIVEN,
    local_retention_bytes: Size = NOT_GIVEN,
    cleanup: Literal["delete", "compact", "compact,delete"] | None = None,
    tombstone: Duration = NOT_GIVEN,
    compact_lag: Duration = NOT_GIVEN,
    max_record_bytes: Size = NOT_GIVEN,
    setting: Pairs = None,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Create a topic. Succeeds if it already exists with the settings given.

    Parameters
    ----------
    name
        Topic name: up to 255 bytes of UTF-8.
    partitions
        Number of partitions. Ordering applies per partition. Default 1.
    retention
        Retention time, such as 15m, 12h or 7d; "none" keeps records forever. Default 7d.
    retention_bytes
        Size per partition above which the oldest records are deleted. Default unlimited.
    local_retention
        Age from which records are kept only in the cluster's archive. Default none.
    local_retention_bytes
        Size per partition above which the oldest records are kept only in the archive. Default unlimited.
    cleanup
        Cleanup policy: "delete" applies retention; "compact" keeps the latest record per key. Default delete.
    tombstone
        How long compaction keeps tombstones (records without a value). Default 1d.
    compact_lag
        Minimum age of a record before it can be compacted. Default 0s.
    max_record_bytes
        Maximum record size. Defaults to the broker's limit.
    setting
        Any other topic setting, as NAME=VALUE. Repeatable.
    """
    # NOT_GIVEN leaves a setting out. It differs from None, which is what the user's "none" becomes.
    settings = {
        "partitions": NOT_GIVEN if partitions is None else partitions,
        "retention_ms": retention,
        "retention_bytes": retention_bytes,
        "local_retention_ms": local_retention,
        "local_retention_bytes": local_retention_bytes,
        "cleanup": NOT_GIVEN if cleanup is None else cleanup,
        "tombstone_ms": tombstone,
        "compact_lag_ms": compact_lag,
        "max_record_bytes": max_record_bytes,
    }
    return resource.create(options, "topic", name, settings, setting)


@app.command
def peek(
    name: TopicName,
    /,
    *,
    flags: PeekOptions = PeekOptions(),  # noqa: B008 - frozen
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Show, search or follow a topic's messages.

    Parameters
    ----------
    name
        Topic name.
    """
    return show_scan(lambda client: client.topic(name, create=False), state=None, flags=flags, options=options)


# Add the commands that topics share with queues. The keyword arguments are fragments of their help texts.
add_commands(
    app,
    "topic",
    listed="",
    shown="settings, partitions and subscription lag",
    example="retention_ms=3d retention_bytes=10GB",
)
