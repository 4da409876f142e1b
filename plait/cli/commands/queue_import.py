"""`plait queue import`: add the messages of an exported queue to a queue.

The rule: the queue gets the file's messages up to some line, and none after it. So the whole file is checked
before anything is sent, and its lines are then stored in transactions, one after the other.
"""

from __future__ import annotations

import os
import stat
import tempfile
import time
import uuid
from contextlib import ExitStack, suppress
from functools import partial
from typing import Annotated

import trio
from cyclopts import Parameter
from msgspec.structs import replace

from plait import BadRequest, Client, PlaitError, Queue, Transaction
from plait.cli.common.completers import QueueName
from plait.cli.common.export_file import Exported, ExportReader, Start
from plait.cli.common.imported_jobs import ImportedJobs
from plait.cli.common.message_format import READ_BYTES, STANDARD_STREAM, LineInvalid, open_input
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit
from plait.cli.common.session import interruptible, interrupting_signals, usage_error, with_client
from plait.client.publishing.accumulator import HEADER_RECORDS_MAX, record_size
from plait.common.exit_codes import print_error
from plait.common.plural import plural
from plait.common.progress import Progress
from plait.wire.headers.delivery import DEDUP, DELAY, DELIVER_AT, EXPIRES_AT, GROUP, read_delivery
from plait.wire.headers.jobs import AFTER, UNIQUE
from plait.wire.partitioning import partition_for_key, partitioning_key
from plait.wire.tenants import SQS_FIFO_SUFFIX

TRANSACTION_MESSAGES = HEADER_RECORDS_MAX
TRANSACTION_BYTES = 1 << 20
"""A transaction ends before it would exceed either limit. It has at least one message."""
TRANSACTION_TIMEOUT_S = 30.0
"""Also how long the messages of a killed import's last transaction can block their message groups."""
OUTCOME_WAIT_S = 5.0
"""How long a failed import waits to learn the outcome of its last transaction."""
COMMITTED_STATES = ("committing", "committed")


def import_(
    name: QueueName,
    file: Annotated[str, Parameter(allow_leading_hyphen=True)],
    /,
    *,
    from_line: int = 1,
    edited: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Add the messages of an exported queue to a queue, with their due times and expiry.

    Parameters
    ----------
    name
        Name of an existing queue.
    file
        File that `plait queue export` has written, or - for standard input.
    from_line
        Skip the messages before this line, to continue an import that has failed.
    edited
        Accept a file whose messages were changed, added or removed after the export.
    """
    if from_line < 1:
        return usage_error(f"--from-line must be at least 1, got {from_line}")
    try:
        descriptor = open_input(file)
    except (ValueError, OSError) as error:
        return usage_error(str(error))

    async def work(client: Client) -> None:
        importer = Importer(client, await client.queue(name, create=False), from_line, is_edited=edited)
        if file != STANDARD_STREAM and stat.S_ISREG(os.fstat(descriptor).st_mode):
            load = partial(importer.run, descriptor)
        else:
            load = partial(_import_stream, importer, descriptor)
        # A signal must leave the client connected, so that it can end the last transaction and learn its outcome.
        await interruptible(load, interrupting_signals())
        if importer.expired:
            print_error(
                f"warning: {plural(importer.expired, 'imported message')} had expired, and will not be delivered"
            )
        result = {"imported": importer.stored, "expired": importer.expired}
        emit(options, result, f"imported {plural(importer.stored, 'message')} into {name}")

    return with_client(options, work, interrupting_signals())


async def _import_stream(importer: Importer, stream: int) -> None:
    """Import from a temporary copy, which stays if it is needed to continue: another export has other lines."""
    descriptor, path = tempfile.mkstemp(prefix="plait-import-", suffix=".ndjson")
    with ExitStack() as removal:
        removal.callback(os.unlink, path)
        with open(descriptor, "wb") as copy:  # noqa: ASYNC230 - a local file
            while data := await trio.to_thread.run_sync(os.read, stream, READ_BYTES, abandon_on_cancel=True):
                copy.write(data)
            copy.flush()
            try:
                await importer.run(descriptor, path)
            except BaseException:
                if importer.has_begun:
                    removal.pop_all()
                raise


class Importer:
    """Stores a file's messages, and tracks which are stored, so that an error can say how to continue."""

    def __init__(self, client: Client, queue: Queue, from_line: int, *, is_edited: bool) -> None:
        self.stored = 0
        self.expired = 0
        """How many of the messages had expired when they were sent."""
        self.has_begun = False
        """Whether the file has passed its check."""
        self._client = client
        self._queue = queue
        # The queue may treat different priorities as equal, and must then get the messages in their order.
        queue.group_by_priority = False
        self._jobs = ImportedJobs(queue)
        self._from_line = from_line
        self._is_edited = is_edited
        self._id = f"import-{uuid.uuid4().hex}"
        self._next_line = from_line
        """The first line that is not known to be stored."""
        self._unknown_until_line = 0
        """The last line of a transaction whose outcome is unknown, or 0."""

    async def run(self, descriptor: int, copy: str = "") -> None:
        """Import a regular file. Raises PlaitError, whose message says what was stored.

        `copy` is the file's path if the user has given a stream, and so does not know it.
        """
        try:
            count = await self._check_file(descriptor)
        except LineInvalid as error:
            # Keep the class of the underlying error, such as RecordTooLarge.
            kind = type(error.__cause__) if isinstance(error.__cause__, PlaitError) else BadRequest
            raise kind(f"{error}; nothing was stored") from None
        self.has_begun = True
        try:
            await self._store_file(descriptor, count)
        except LineInvalid as error:
            raise BadRequest(f"the file changed during the import: {error}. {self._report(copy)}") from None
        except PlaitError as error:
            cause = error.message.replace("; nothing was stored", "").rstrip(".")  # which means only the batch
            raise type(error)(f"{cause}. {self._report(copy)}") from None
        except trio.Cancelled:  # by a signal or --timeout
            print_error(f"the import was stopped. {self._report(copy)}")
            raise

    def _read(self, descriptor: int) -> ExportReader:
        os.lseek(descriptor, 0, os.SEEK_SET)
        return ExportReader(descriptor, is_edited=self._is_edited)

    async def _check_file(self, descriptor: int) -> int:
        """Return the number of messages to store. Raises LineInvalid."""
        rules = self._queue._record_rules()
        reader = self._read(descriptor)
        count = 0
        last_line = 0
        with Progress("checking", None) as progress:
            while (lines := await reader.next()) is not None:
                for last_line, exported in lines:
                    if last_line < self._from_line:
                        continue
                    message = self._adapt(exported, last_line)
                    try:
                        rules.check(message.value, message.key, message.headers)
                    except PlaitError as error:
                        cause = error.message.replace("; nothing was stored", "").rstrip(".")
                        raise LineInvalid(f"line {last_line} cannot be imported: {cause}") from error
                    count += 1
                progress.advance(len(lines))
        if self._from_line > max(1, last_line + 1):
            raise LineInvalid(f"--from-line is {self._from_line}, but no message follows line {last_line}")
        return count

    def _adapt(self, message: Exported, line: int) -> Exported:
        """Change the headers with which the queue would drop the message or delay it again."""
        # A callback names its jobs by their old positions, so it stays scheduled until it is retried.
        headers = [header for header in message.headers if header[0] not in (DEDUP, UNIQUE, AFTER)]
        had_dedup_id = DEDUP in dict(message.headers)
        if had_dedup_id and self._queue.name.endswith(SQS_FIFO_SUFFIX):  # such a queue can require an id
            headers.append((DEDUP, f"{self._id}-{line}".encode()))
        if self._queue.settings.get("delay_ms") and not {DELAY, DELIVER_AT} & dict(headers).keys():
            headers.append((DELAY, b"0"))
        return replace(message, headers=headers)

    async def _store_file(self, descriptor: int, count: int) -> None:
        # A transaction that is larger than the queue's limit could never be stored.
        settings = self._queue.settings
        messages_max = min(TRANSACTION_MESSAGES, settings.get("max_backlog_records") or TRANSACTION_MESSAGES)
        bytes_max = min(TRANSACTION_BYTES, (settings.get("max_backlog_bytes") or 2 * TRANSACTION_BYTES) // 2)
        reader = self._read(descriptor)
        messages: list[Exported] = []
        size_bytes = 0
        last_line = 0
        with Progress("importing", count) as progress:
            while (lines := await reader.next()) is not None:
                for line, exported in lines:
                    if line < self._from_line:
                        continue
                    message = self._adapt(exported, line)
                    message_bytes = record_size(message.value, message.key, message.headers)
                    if messages and (len(messages) >= messages_max or size_bytes + message_bytes > bytes_max):
                        await self._store(messages, last_line, reader.start)
                        progress.advance(len(messages))
                        messages = []
                        size_bytes = 0
                    messages.append(message)
                    size_bytes += message_bytes
                    last_line = line
            if messages:
                await self._store(messages, last_line, reader.start)

    async def _store(self, messages: list[Exported], last_line: int, start: Start | None) -> None:
        """Store all of the messages or none."""
        queue = self._queue
        messages = await self._jobs.with_free_ids(messages)
        transaction = self._client.transaction(self._id, timeout_s=TRANSACTION_TIMEOUT_S)
        try:
            async with transaction:
                for message in messages:
                    await transaction.publish(
                        queue,
                        message.value,
                        key=message.key,
                        headers=message.headers,
                        timestamp_ms=message.timestamp_ms,
                        partition=choose_partition(message, start.partitions if start else 0, queue.partitions),
                    )
        except (PlaitError, trio.Cancelled):
            has_committed = await self._end(transaction)
            if has_committed is None:
                self._unknown_until_line = last_line
            elif has_committed:
                self._count_stored(messages, last_line)
            raise
        self._count_stored(messages, last_line)

    async def _end(self, transaction: Transaction) -> bool | None:
        """End a transaction after a failure, and return whether it has committed, or None if that is unknown."""
        state = None
        with trio.move_on_after(OUTCOME_WAIT_S, shield=True), suppress(PlaitError):
            state = (await self._client.abort_transaction(self._id))["state"]
        if transaction._outcome != "unknown":  # no commit was requested, or it was refused
            return False
        return None if state is None else state in COMMITTED_STATES

    def _count_stored(self, messages: list[Exported], last_line: int) -> None:
        self.stored += len(messages)
        self._next_line = last_line + 1
        now_ms = time.time() * 1_000
        for message in messages:
            delivery = read_delivery(header for header in message.headers if header[0] == EXPIRES_AT)
            if delivery is not None and 0 < delivery.expires_at_ms <= now_ms:
                self.expired += 1

    def _report(self, copy: str) -> str:
        """Say what was stored, and how to continue."""
        stored = "Nothing was stored"
        if self.stored:
            count = plural(self.stored, "message")
            stored = f"Lines {self._from_line} to {self._next_line - 1} ({count}) were stored"
        with_input = f"the file {copy} as its input, and " if copy else ""
        repeat = f"repeat the command with {with_input}--from-line {self._next_line}"
        if self._unknown_until_line:
            return (
                f"{stored}, and after that either all or none of lines {self._next_line} to "
                f"{self._unknown_until_line}. Run `plait transaction abort {self._id}`. If it shows an abort, "
                f"{repeat}; if a commit, use --from-line {self._unknown_until_line + 1} instead"
            )
        if self.stored:
            stored += ", and no later ones"
        return f"{stored}; to continue, {repeat}"


def choose_partition(message: Exported, exported_partitions: int, partitions: int) -> int:
    """Keep a message in its partition if possible, and otherwise with its group, key or former partition."""
    is_grouped = any(name == GROUP for name, _ in message.headers)  # the broker requires the group's partition
    if not is_grouped and exported_partitions == partitions and message.partition is not None:
        return message.partition % partitions
    key = partitioning_key(message.key, message.headers)
    if key is not None and partitions > 1:
        return partition_for_key(key, partitions)
    return (message.partition or 0) % partitions
