"""`plait publish`: publish one message, or stream the lines of a file."""

from __future__ import annotations

import os
import time
from dataclasses import dataclass
from typing import Annotated

from cyclopts import Parameter

from plait import BadRequest, Client, Message, PlaitError, Producer, Queue, Topic
from plait.cli.common.completers import TargetName
from plait.cli.common.delivery_options import DeliveryFlags
from plait.cli.common.message_format import LineInvalid, LineReader, open_input, parse_line
from plait.cli.common.options import (
    DEFAULT_OPTIONS,
    NOT_GIVEN,
    Flag,
    Options,
    Pairs,
    Size,
    flags_given,
    parse_header,
)
from plait.cli.common.output import print_json, print_line
from plait.cli.common.session import usage_error, with_client
from plait.client.messages.types import encode_message
from plait.client.messages.values import Value
from plait.client.publishing.accumulator import BATCH_BYTES
from plait.client.publishing.record_rules import RecordRules
from plait.common.plural import plural
from plait.common.progress import Progress

FLUSH_BYTES = 4 << 20
"""Input between two flushes. Bounds the lines whose outcome is unknown after a failure."""


def publish(
    target: TargetName,
    message: str | None = None,
    /,
    *,
    key: str | None = None,
    tombstone: Flag = False,
    header: Pairs = None,
    partition: int | None = None,
    from_: Annotated[str | None, Parameter(name="--from", metavar="FILE", allow_leading_hyphen=True)] = None,
    ndjson: Flag = False,
    batch: Size = NOT_GIVEN,
    delivery: DeliveryFlags = DeliveryFlags(),  # noqa: B008 - frozen
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Publish MESSAGE, or each line of a file, to a queue or topic.

    Parameters
    ----------
    target
        Queue or topic name.
    message
        Text to publish. Omit it when using --from.
    key
        Message key. Messages with the same key go to the same partition, in order.
    tombstone
        Publish a tombstone instead of MESSAGE, deleting --key from a compacted topic.
    header
        Message header, as NAME=VALUE. Repeatable.
    partition
        Partition to publish to.
    from_
        File with one message per line, or - for standard input.
    ndjson
        Parse each line as {"value": ..., "key": ..., "headers": {...}}, the format of `plait consume --json`.
    batch
        Batch size in bytes with --from. Default 256KiB.
    """
    has_headers = bool(header or flags_given(delivery))
    problem = _usage_error(message, key, from_, tombstone=tombstone, ndjson=ndjson, has_headers=has_headers)
    if problem:
        return usage_error(problem)
    try:
        headers = [*(parse_header(text) for text in header or ()), *delivery.headers()]
        descriptor = None if from_ is None else open_input(from_)
    except (ValueError, OSError) as error:
        return usage_error(str(error))
    except BadRequest as error:
        return usage_error(error.message)
    key_bytes = None if key is None else os.fsencode(key)
    value = None if tombstone else os.fsencode(message or "")
    # Without --from, `template` is the one message to publish. With --from, each line replaces its value.
    template = None if ndjson else Message(value, key=key_bytes, headers=headers)
    batch_bytes = BATCH_BYTES if batch in (None, NOT_GIVEN) else batch

    async def work(client: Client) -> None:
        destination = await client._open_existing(target)
        if descriptor is None:
            assert template is not None, "--ndjson requires --from"
            await _publish_one(destination, template, partition, options)
        else:
            await _publish_file(destination, InputFile(descriptor, template, partition, batch_bytes), options)

    return with_client(options, work)


def _usage_error(
    message: str | None, key: str | None, from_: str | None, *, tombstone: bool, ndjson: bool, has_headers: bool
) -> str:
    """Return the usage error for conflicting arguments, or "" if there is no conflict."""
    if tombstone and (key is None or message is not None or from_ is not None):
        return "--tombstone requires --key and cannot be combined with MESSAGE or --from"
    has_one_source = (message is None) != (from_ is None)
    if not tombstone and not has_one_source:
        return "pass either MESSAGE or --from FILE (- for standard input)"
    if ndjson and (from_ is None or key is not None or has_headers):
        return (
            "--ndjson requires --from, and takes keys, headers and delivery options only from each line: "
            '{"value": ..., "headers": {"plait.delay": "60000"}}'
        )
    return ""


@dataclass(frozen=True, slots=True)
class InputFile:
    descriptor: int
    template: Message | None
    """Supplies the key and headers of every message. None for NDJSON, where each line has its own."""
    partition: int | None
    batch_bytes: int


async def _publish_one(
    destination: Queue | Topic, message: Message, partition: int | None, options: Options
) -> None:
    receipt = await destination.publish(
        message.value, key=message.key, headers=message.headers, partition=partition
    )
    if options.json:
        result = {"partition": receipt.partition, "offset": receipt.offset, "timestamp_ms": receipt.timestamp_ms}
        print_json(result)
    else:
        print_line(f"published to {destination.name}, partition {receipt.partition}, offset {receipt.offset}")


async def _publish_file(destination: Queue | Topic, file: InputFile, options: Options) -> None:
    started = time.perf_counter()
    rules = destination._record_rules()
    async with destination.producer(batch_bytes=file.batch_bytes) as producer:
        count = await FilePublisher(producer, rules, file).run()
    seconds = time.perf_counter() - started
    if options.json:
        print_json({"published": count, "seconds": round(seconds, 3)})
    else:
        rate = f" ({count / seconds:,.0f} per second)" if seconds else ""
        print_line(f"published {plural(count, 'message')} to {destination.name} in {seconds:.2f} s{rate}")


class FilePublisher:
    """Publishes a file's lines and tracks which are stored, so that an error can say where to resume.

    Each line is validated before it is sent, because later lines are in flight by the time the broker rejects one.
    """

    def __init__(self, producer: Producer, rules: RecordRules, file: InputFile) -> None:
        self._producer = producer
        self._rules = rules
        self._file = file
        self._sent_messages = 0
        self._sent_line = 0
        """The number of the last line that was passed to the producer."""
        self._stored_line = 0
        """The broker has confirmed every line up to this number."""
        self._longest_valid_bytes = -1
        """The length of the longest line that passed `_check`. -1 ensures that even an empty line is checked."""

    async def run(self) -> int:
        """Publish every line and return the message count."""
        try:
            try:
                await self._stream()
            except LineInvalid:
                # First store the earlier lines. If that fails, its error is reported instead of the invalid line.
                await self._flush()
                raise
            await self._flush()
        except LineInvalid as error:
            # Keep the class of the underlying error, such as RecordTooLarge.
            kind = type(error.__cause__) if isinstance(error.__cause__, PlaitError) else BadRequest
            stored = (
                "the lines before it were published, and no later ones"
                if self._sent_messages
                else "nothing was sent"
            )
            raise kind(f"{error}; {stored}") from None
        except PlaitError as error:
            raise type(error)(
                f"{self._resume_advice()}. A batch failed: {error.message}", **error.details
            ) from None
        return self._sent_messages

    async def _stream(self) -> None:
        lines = LineReader(self._file.descriptor)
        unflushed_bytes = 0
        with Progress("publishing", _size(self._file.descriptor), unit="bytes") as progress:
            while (chunk := await lines.next()) is not None:
                await self._send(chunk)
                size_bytes = sum(map(len, chunk)) + len(chunk)  # with the newlines
                progress.advance(size_bytes)
                unflushed_bytes += size_bytes
                if unflushed_bytes >= max(FLUSH_BYTES, self._file.batch_bytes):
                    await self._flush()
                    unflushed_bytes = 0

    async def _send(self, lines: list[bytes]) -> None:
        send = self._producer.send
        template = self._file.template
        partition = self._file.partition
        for number, line in enumerate(lines, self._sent_line + 1):
            if template is not None:
                # All lines share the key and headers, so only a line longer than all earlier ones can be invalid.
                if len(line) > self._longest_valid_bytes:
                    self._check(line, template, number)
                    self._longest_valid_bytes = len(line)
                await send(line, template.key, template.headers or None, None, partition)  # no timestamp
                self._sent_messages += 1
            elif line.strip():  # NDJSON, in which blank lines are skipped
                message = parse_line(line, number)
                self._check(message.value, message, number)
                await send(message.value, message.key, message.headers, message.timestamp_ms, partition)
                self._sent_messages += 1
            self._sent_line = number

    def _check(self, value: Value | None, message: Message, number: int) -> None:
        try:
            self._rules.check(*encode_message(value, message.key, message.headers, {}))
        except PlaitError as error:
            cause = error.message.replace("nothing was stored", "it was not stored")
            raise LineInvalid(f"stopped at line {number}: {cause}") from error

    async def _flush(self) -> None:
        await self._producer.flush()
        self._stored_line = self._sent_line

    def _resume_advice(self) -> str:
        first = self._stored_line + 1
        parts = []
        if self._stored_line:
            parts.append(f"lines 1 to {self._stored_line} were published")
        if self._sent_line >= first:
            parts.append(f"some of lines {first} to {self._sent_line} may be stored")
        return "; ".join([*parts, f"resume from line {first} to lose nothing"])


def _size(descriptor: int) -> int | None:
    """Return the file size for the progress bar, or None for a pipe."""
    return os.fstat(descriptor).st_size or None
