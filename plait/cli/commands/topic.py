"""`plait topic`: create, list, describe and delete topics."""

from __future__ import annotations

from typing import Annotated, Literal

from cyclopts import App, Parameter

from plait.cli.commands import resource
from plait.cli.commands.resource import add_commands
from plait.cli.common.options import NOT_GIVEN, Duration, Options, Size

app = App(name="topic", help="Create, list, describe and delete topics.")


@app.command
def create(
    name: str,
    /,
    *,
    partitions: int | None = None,
    retention: Duration = NOT_GIVEN,
    retention_bytes: Size = NOT_GIVEN,
    cleanup: Literal["delete", "compact", "compact,delete"] | None = None,
    tombstone: Duration = NOT_GIVEN,
    compact_lag: Duration = NOT_GIVEN,
    max_record_bytes: Size = NOT_GIVEN,
    setting: Annotated[list[str] | None, Parameter(negative="")] = None,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Create a topic; no error if there is one with the same settings.

    Parameters
    ----------
    name
        Letters, digits, dots, dashes and underscores.
    partitions
        How many partitions share the load; order holds within each. Default 1.
    retention
        How long records are kept: 250ms, 30s, 15m, 12h, 7d, or none for ever. Default 7d.
    retention_bytes
        Bytes per partition beyond which the oldest records go. Default none.
    cleanup
        delete: records go by age and size. compact: of each key the newest stays. Default delete.
    tombstone
        How long compaction leaves a record without a value. Default 1d.
    compact_lag
        Age below which records are not compacted. Default 0s.
    max_record_bytes
        Largest record. Default: the broker's limit.
    setting
        Any other setting of a topic, as NAME=VALUE; may be given again.
    """
    given = {
        "partitions": NOT_GIVEN if partitions is None else partitions,
        "retention_ms": retention,
        "retention_bytes": retention_bytes,
        "cleanup": NOT_GIVEN if cleanup is None else cleanup,
        "tombstone_ms": tombstone,
        "compact_lag_ms": compact_lag,
        "max_record_bytes": max_record_bytes,
    }
    return resource.create(options, "topic", name, given, setting)


add_commands(
    app,
    "topic",
    listed="",
    shown="its settings, its partitions, and its subscriptions with their lag",
    example="retention_ms=3d retention_bytes=10GB",
)
