"""`plait queue export`: write a queue's unsettled messages to a file, without changing them.

The rule: the last line is written only after every partition has been read up to where it ended at the start.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated

import trio
from cyclopts import Parameter

from plait import Client, NotFound, PeekedMessage, Queue, Received, Unavailable
from plait.browsing.cursor import UNREAD
from plait.browsing.partition_scan import Cost, PartitionScan
from plait.browsing.search import Search
from plait.cli.common.completers import QueueName
from plait.cli.common.export_file import ExportEncoder, Headers, Start
from plait.cli.common.message_format import STANDARD_STREAM
from plait.cli.common.message_source import MessageSource
from plait.cli.common.options import DEFAULT_OPTIONS, Options
from plait.cli.common.output import emit
from plait.cli.common.session import interrupting_signals, usage_error, with_client
from plait.client.queues.jobs import get_job
from plait.common.exit_codes import print_error
from plait.common.plural import plural
from plait.common.progress import Progress
from plait.config.paths import expand_home
from plait.wire.batch import Record, packed_headers
from plait.wire.errors import FEATURE_LEVEL, PlaitError
from plait.wire.headers.delivery import DELAY, DELIVER_AT, EXPIRES_AT, TTL
from plait.wire.headers.jobs import TASK, JobId, with_origin
from plait.wire.native.requests.browse import PEEK_MESSAGES_MAX

THROTTLED_PAUSE_S = 0.5


def export(
    name: QueueName,
    file: Annotated[str, Parameter(allow_leading_hyphen=True)],
    /,
    *,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Write all messages of a queue to a file, including delayed and leased ones, without consuming them.

    Parameters
    ----------
    name
        Queue name.
    file
        File to create, or - for standard output.
    """
    if file.startswith("--"):
        return usage_error(f"unknown option {file}; pass a file, or - for standard output")
    if file != STANDARD_STREAM and os.path.isfile(expand_home(file)):
        return usage_error(f"{file} already exists, and may hold the only copy of messages; choose another name")

    async def work(client: Client) -> None:
        queue = await client.queue(name, create=False)
        with _output(file) as descriptor:
            exporter = Exporter(client, queue, descriptor)
            count = await exporter.run()
        if exporter.uncommitted:
            print_error(
                f"warning: left out {plural(exporter.uncommitted, 'message')} of transactions that have not "
                "committed"
            )
        if file != STANDARD_STREAM:
            emit(options, {"exported": count}, f"exported {plural(count, 'message')} of {name} to {file}")

    return with_client(options, work, interrupting_signals())


@contextmanager
def _output(file: str) -> Iterator[int]:
    """Open the output. A new file is private, and is synced if the block succeeds and removed if it fails."""
    if file == STANDARD_STREAM:
        if sys.stdout is None:
            raise OSError("standard output is closed; pass a file instead of -")
        yield sys.stdout.fileno()
        return
    path = expand_home(file)
    if os.path.exists(path) and not os.path.isfile(path):  # such as a named pipe
        with open(path, "wb", buffering=0) as stream:
            yield stream.fileno()
        return
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), 0o600)
    try:
        with open(descriptor, "wb", buffering=0):
            yield descriptor
            os.fsync(descriptor)
    except BaseException:
        os.unlink(path)
        raise


class Exporter:
    """Reads the partitions in turn, and holds one page of messages at a time."""

    def __init__(self, client: Client, queue: Queue, descriptor: int) -> None:
        self.uncommitted = 0
        """The messages that were left out, because their transaction may still abort."""
        self._client = client
        self._queue = queue
        self._descriptor = descriptor
        self._source = MessageSource(client, queue)
        self._encoder = ExportEncoder()

    async def run(self) -> int:
        """Write the whole file and return its number of messages."""
        name = self._queue.name
        before = await self._queue.describe()
        if before.unavailable:
            raise Unavailable(
                f"partition {before.unavailable[0]} of {name} has no leader, so the export would be incomplete; "
                "try again when `plait queue describe` shows it as available"
            )
        bounds = [await self._source.locate(partition, "start") for partition in range(before.partitions)]
        await self._write(self._encoder.first_line(Start(name, before.partitions)))
        with Progress("exporting", None) as progress:
            for partition, bound in enumerate(bounds):
                # On a node of 0.5.0, `bound` ends at the first open transaction, which a queue delivers past.
                end = max(bound.end, before.details["partitions_detail"][partition]["end"])
                scan = PartitionScan(partition, bound.start, end, UNREAD, False, PEEK_MESSAGES_MAX)
                while not scan.is_done:
                    progress.advance(await self._copy_page(scan))
        after = await self._client._look_up(name)
        if after.details["id"] != before.details["id"]:
            raise NotFound(f"queue {name} was deleted and created again during the export; export it again")
        await self._write(self._encoder.last_line())
        return self._encoder.messages

    async def _copy_page(self, scan: PartitionScan) -> int:
        await scan.advance(self._source, Search(), PEEK_MESSAGES_MAX, Cost())
        if scan.is_throttled:
            scan.is_throttled = False
            await trio.sleep(THROTTLED_PAUSE_S)
        lines = []
        while scan.matches:
            message: PeekedMessage = scan.matches.popleft().message.delivery
            # A held message that has been delivered is being acknowledged, and returns if its transaction aborts.
            if message.state == "held" and not message.deliveries:
                self.uncommitted += 1
            elif not await self._is_cancelling(message):
                lines.append(self._encoder.line(with_absolute_times(message)))
        await self._write(b"".join(lines))
        return len(lines)

    async def _is_cancelling(self, message: PeekedMessage) -> bool:
        """A cancelled job stays in its queue until its worker has stopped it, and must not run again."""
        connection = self._client._connection
        if message.state != "leased" or TASK not in dict(message.header_items):
            return False
        try:
            report = await get_job(connection, JobId(self._queue.name, message.partition, message.offset))
        except PlaitError as error:
            if isinstance(error, NotFound) or error.reason == FEATURE_LEVEL:
                return False
            raise
        return report.is_cancelling or report.status == "cancelled"

    async def _write(self, data: bytes) -> None:
        """Write in a thread, so that the connection stays alive while a pipe's reader is slow."""
        rest = memoryview(data)
        try:
            while rest:
                written = await trio.to_thread.run_sync(os.write, self._descriptor, rest, abandon_on_cancel=True)
                rest = rest[written:]
        except BrokenPipeError:  # which would end the command with the exit code of a success
            raise OSError("the pipe's reader left before the export was complete") from None


def with_absolute_times(message: PeekedMessage) -> Received:
    """Return the message with headers that give the due time and the expiry that it has in its queue now.

    A delay or TTL would start again in the next queue. A retry's delay and a queue's defaults are in no header.
    """
    original = message.header_items
    headers = [(name, value) for name, value in original if name not in (DELAY, TTL)]
    if message.state == "delayed" and message.until_ms is not None:
        headers = _with_time(headers, DELIVER_AT, message.until_ms)
    elif message.delivery.deliver_at_ms > time.time() * 1000:  # a retry has ended its delay early
        headers = [(name, value) for name, value in headers if name != DELIVER_AT]
    headers = with_origin(headers, message.partition, message.offset)  # so that a job keeps its id
    if message.expires_at_ms is not None:
        headers = _with_time(headers, EXPIRES_AT, message.expires_at_ms)
    packed = message._record.packed_headers if headers == original else packed_headers(headers)
    value = message.value if message.has_value else None
    return Received(Record(message.offset, message.timestamp_ms, message.key, value, packed), message.partition)


def _with_time(headers: Headers, name: str, time_ms: int) -> Headers:
    """Replace a header in its place, or else append it."""
    value = b"%d" % time_ms
    if name not in dict(headers):
        return [*headers, (name, value)]
    return [(each, value if each == name else content) for each, content in headers]
