"""`plait consume`: print the messages of a queue or topic.

A message of a queue is acknowledged when it has been written to the output, which includes a pipe's buffer.
"""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Annotated, Any

import trio
from cyclopts import Parameter

from plait import Client, Consumer, Queue, Received, SettingInvalid, Subscription, Topic, WrongKind
from plait.cli.common.delivery_options import Beside
from plait.cli.common.filter_options import Reading, Wanted
from plait.cli.common.message_format import json_of
from plait.cli.common.options import Options, flags_given, position
from plait.cli.common.session import usage, with_client
from plait.client.browse import Looking
from plait.client.subscription import AUTO_COMMIT_S
from plait.config import exit_codes
from plait.config.escaping import escape_bytes

PREFETCH_RECORDS = 500
"""Maximum number of messages leased at a time."""
PEEK_RECORDS_MAX = 10_000
"""Maximum number of messages that --no-ack shows without --max."""
QUIET_S = 0.25
"""Idle time after which the command checks whether any messages remain."""


def consume(
    target: str,
    /,
    *,
    follow: Annotated[bool, Parameter(negative="", name=["--follow", "-f"])] = False,
    max_: Annotated[int | None, Parameter(name=["--max", "-n"])] = None,
    no_ack: Annotated[bool, Parameter(negative="")] = False,
    beside: Beside = Beside(),  # noqa: B008 - frozen
    reading: Reading = Reading(),  # noqa: B008 - frozen
    wanted: Wanted = Wanted(),  # noqa: B008 - frozen
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Print the messages of a queue or topic, one per line, until none are left.

    Parameters
    ----------
    target
        Queue or topic name.
    follow
        Keep waiting for new messages until Ctrl-C.
    max_
        Stop after this many messages, waiting for them if necessary.
    no_ack
        Print messages without leasing them, counting a delivery or committing offsets.
    """
    try:
        start = position(reading.from_) or "beginning"
        how = {"from_": start, "filter": wanted.filter(), "nearest": reading.nearest}
        reading.check()
        if max_ is not None and max_ < 1:
            raise ValueError(f"--max must be at least 1, got {max_}")
    except (ValueError, SettingInvalid) as error:
        return usage(str(error))

    async def work(client: Client) -> None:
        printer, to_end = Printer(max_, options.json), not follow and max_ is None
        kind = (await client.describe(target)).kind
        strange = flags_given(beside) if kind == "topic" else [*flags_given(reading), *flags_given(wanted)]
        if strange:  # ignoring a filter would consume the whole queue
            raise WrongKind(
                f"{target} is a {kind}, which does not support {', '.join(strange)}; nothing was consumed"
            )
        if kind == "queue":
            queue = await client.queue(target, create=False)
            await _from_queue(queue, printer, beside, endless=not to_end, ack=not no_ack)
            return
        topic = await client.topic(target, create=False)
        name = reading.subscription
        if name is None:
            await _from_topic(topic, printer, how, reading.partition, to_end)
        elif reading.shared:
            durable = False if reading.ephemeral or reading.passing else None
            made = {"from_": start, "filter": how["filter"], "durable": durable}
            await _from_shared(topic, name, made, printer, endless=not to_end, ack=not no_ack)
        else:
            await _from_subscription(topic, name, how, printer, reading.group, to_end, ack=not no_ack)

    return with_client(options, work)


class Printer:
    """Writes messages to stdout, up to an optional limit."""

    def __init__(self, max_records: int | None, as_json: bool) -> None:
        self.left = max_records
        self._as_json = as_json
        self._out = sys.stdout.buffer
        self._escapes = not as_json and self._out.isatty()

    def write(self, message: Received) -> None:
        """Print and flush one message. Raises BrokenPipeError if the reader has closed the pipe."""
        line = json_of(message) if self._as_json else message.value
        self._out.write((escape_bytes(line).encode() if self._escapes else line) + b"\n")
        self._out.flush()
        if self.left is not None:
            self.left -= 1

    @property
    def done(self) -> bool:
        """Whether the message limit has been reached."""
        return self.left == 0

    async def print_all(self, messages: AsyncIterator[Received]) -> None:
        """Print messages until the iterator ends or the limit is reached."""
        async for message in messages:
            self.write(message)
            if self.done:
                return


def _prefetch(printer: Printer, ack: bool) -> int:
    return min(PREFETCH_RECORDS, printer.left or PREFETCH_RECORDS) if ack else 0


async def _from_queue(queue: Queue, printer: Printer, beside: Beside, endless: bool, ack: bool) -> None:
    async def is_left() -> bool:
        if (await queue.describe()).settings["paused"]:
            exit_codes.complain(f"queue {queue.name} is paused; resume it with: plait queue resume {queue.name}")
            return False
        return await _is_ready(queue)

    consumer = queue.consume(
        prefetch=_prefetch(printer, ack), priority=beside.priority, exclusive=beside.exclusive
    )
    if ack:
        await _from_consumer(consumer, is_left, printer, endless)
    elif endless or await is_left():
        await _browse(consumer, queue, printer, endless)


async def _from_shared(
    topic: Topic, name: str, made: dict[str, Any], printer: Printer, endless: bool, ack: bool
) -> None:
    given = {key: value for key, value in made.items() if value is not None}
    consumer = topic.subscribe(name, shared=True, prefetch=_prefetch(printer, ack), **given)
    subscription = topic.shared_subscription(name)
    if ack:
        await _from_consumer(consumer, partial(_is_ready, subscription), printer, endless)
    else:
        await _browse(consumer, subscription, printer, endless)


async def _browse(consumer: Consumer, where: Looking, printer: Printer, endless: bool) -> None:
    """Print each ready message once, without leasing it. The consumer has no prefetch: it only keeps the queue or
    subscription in use."""
    printed: set[tuple[int, int]] = set()
    limit, after = printer.left or PEEK_RECORDS_MAX, None
    async with consumer:
        while True:
            page = await where.peek(min(limit, PREFETCH_RECORDS), order="delivery", after=after)
            for message in page:
                if (message.partition, message.offset) not in printed:
                    printed.add((message.partition, message.offset))
                    printer.write(message)
                    if len(printed) == limit:
                        return
            if (after := page.after) is None:
                with trio.move_on_after(QUIET_S):
                    await anext(consumer)  # raises if the consumer was refused
                if not endless:
                    return


async def _is_ready(where: Looking) -> bool:
    """Return whether any message can be delivered now. Delayed and leased messages do not count."""
    page = await where.peek(1, order="delivery")
    while not page.items and page.after is not None:
        page = await where.peek(1, order="delivery", after=page.after)
    return bool(page.items)


async def _from_consumer(
    consumer: Consumer, is_left: Callable[[], Awaitable[bool]], printer: Printer, endless: bool
) -> None:
    """Print and acknowledge messages. Unless `follow` is set, stop when `has_ready` returns False."""
    async with consumer:
        while not printer.done:
            message = None
            with trio.move_on_after(QUIET_S):
                message = await anext(consumer)
            if message is not None:
                try:
                    printer.write(message)
                except OSError:
                    consumer.release_soon(message)
                    raise
                message.ack_soon()
            elif not endless:
                await consumer.flush()
                if not await is_left():
                    return


async def _from_topic(
    topic: Topic, printer: Printer, how: dict[str, Any], partition: int | None, to_end: bool
) -> None:
    async with topic.read(partition=partition, to_end=to_end, **how) as reader:
        await printer.print_all(reader)


async def _from_subscription(
    topic: Topic, name: str, how: dict[str, Any], printer: Printer, group: bool, to_end: bool, ack: bool
) -> None:
    every_s = AUTO_COMMIT_S if ack else None
    async with topic.subscribe(name, auto_commit_s=every_s, group=group, **how) as reader:
        if to_end and not group:
            await _up_to_now(reader, printer)
        else:
            await printer.print_all(reader)


async def _up_to_now(reader: Subscription, printer: Printer) -> None:
    left = sum((await reader.lag()).values())
    while left > 0:
        message = None
        with trio.move_on_after(QUIET_S):  # the lag includes messages that the filter will skip
            message = await anext(reader)
        if message is not None:
            printer.write(message)
            left -= 1
        if message is None or left == 0:
            left = sum((await reader.lag()).values())
