"""What `plait backup` and `plait restore` share: their connection, signals and output.

A backup is either a directory with one full copy, or an archive, which has numbered checkpoints.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Annotated, Any

import msgspec
import trio
from cyclopts import Parameter

from plait import Client
from plait.cli.common.options import Options
from plait.cli.common.output import emit, print_json, print_line
from plait.cli.common.session import interrupting_signals, report_error, with_client
from plait.common import exit_codes
from plait.common.plural import plural
from plait.common.times import format_time
from plait.tools.backup.archive.errors import abridged
from plait.tools.backup.archive.format import Checkpoint
from plait.tools.backup.directory.files import FORMAT, Manifest
from plait.wire import Buffer
from plait.wire.backup.operations import Cluster
from plait.wire.errors import PlaitError, TimedOut, Unavailable
from plait.wire.native.requests.backup import Backup
from plait.wire.native.responses import Ok

COUNTED = {
    "message": "message",
    "queue": "queue",
    "topic": "topic",
    "subscription": "shared subscription",
    "offsets": "committed offset",
    "exchange": "exchange",
    "binding": "binding",
    "string": "string",
    "namespace": "namespace",
    "user": "user",
}
"""The words for the counts that a summary shows."""
NO_NAMESPACE = "a backup covers all namespaces; omit --namespace and unset PLAIT_NAMESPACE"
RESPONSE_S = 30

Location = Annotated[str, Parameter(name="DIR|URL")]
KeyFile = Annotated[str | None, Parameter(env_var="PLAIT_ARCHIVE_KEY_FILE", metavar="FILE")]


def cluster_of(client: Client) -> Cluster:
    """Return the interface that sends backup operations over this client's connection."""
    connection = client._connection

    async def send(operation: bytes) -> Buffer:
        # The operation itself is the payload.
        response = await connection.request(lambda: Backup(), Ok, payload=[operation], response_s=RESPONSE_S)
        return response.payload

    return Cluster(send)


def run_offline(options: Options, work: Callable[[], Awaitable[None]]) -> int:
    """Run `work`, which needs no cluster, and return the exit code."""
    try:
        trio.run(work)
    except PlaitError as error:
        return report_error(options, exit_codes.FAILED, error.code, error.message)
    return exit_codes.DONE


def run_connected(options: Options, work: Callable[[Client], Awaitable[None]]) -> int:
    """Like `with_client`, but SIGTERM and SIGHUP also interrupt `work`, unless they are ignored, as by nohup."""

    async def explained(client: Client) -> None:
        try:
            await work(client)
        except TimedOut as error:  # TimedOut suggests raising `deadline_s`, which the CLI does not have
            raise Unavailable(
                "the cluster did not answer; bring back the nodes that `plait cluster status` shows as down"
            ) from error

    return with_client(options, explained, interrupting_signals())


def interrupted(options: Options, message: str) -> int:
    with suppress(OSError):  # after SIGHUP, the terminal is gone
        report_error(options, exit_codes.INTERRUPTED, "interrupted", message)
    return exit_codes.INTERRUPTED


def print_summary(options: Options, verb: str, manifest: Manifest, **fields: object) -> None:
    if options.json:
        print_json({**msgspec.to_builtins(manifest), "partitions": len(manifest.partitions), **fields})
        return
    counts = [(manifest.counts.get(key, 0), word) for key, word in COUNTED.items()]
    listing = ", ".join(plural(count, word) for count, word in counts if count)
    is_directory = manifest.format == FORMAT  # a checkpoint's manifest has the archive's format instead
    if is_directory:
        name = f"backup {manifest.id}"
    else:
        # A checkpoint's id is 8 characters for its cluster, and then its number in hexadecimal.
        number = int(manifest.id[8:], 16)
        name = f"checkpoint {number}"
    print_line(f"{verb} {name} of {manifest.started}: {listing or 'the cluster was empty'}")
    if manifest.omitted:
        which = "" if is_directory else "latest "  # an archive may have older ones from an earlier checkpoint
        print_line(f"the backup lacks the {which}messages of {abridged(manifest.omitted)}")


def checkpoint_row(checkpoint: Checkpoint) -> dict[str, Any]:
    names = "cluster_id", "messages", "stored_bytes", "uploaded_bytes", "pause_ms", "omitted"
    fields = {name: msgspec.to_builtins(getattr(checkpoint, name)) for name in names}
    return {"checkpoint": checkpoint.number, "time": format_time(checkpoint.time_ms), **fields}


def print_checkpoint(options: Options, verb: str, checkpoint: Checkpoint) -> None:
    row = checkpoint_row(checkpoint)
    emit(
        options,
        row,
        f"{verb} checkpoint {checkpoint.number} of {row['time']}: {plural(checkpoint.messages, 'message')}",
    )
    sys.stdout.flush()
    if checkpoint.omitted:
        warn(f"it lacks the latest messages of {abridged(checkpoint.omitted)}")


def warn(message: str) -> None:
    exit_codes.print_error(f"warning: {message}")
