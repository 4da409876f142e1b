"""`plait consume`: print the messages of a queue or topic.

A message is acknowledged once it is in the output. If that is a pipe, the reader must also have taken it. The
messages then go out one at a time, because a reader such as `head` takes all that it can get, and drops the rest.

A shared subscription consumes a topic like a queue. Any other subscription only stores offsets.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Annotated, Any

import trio
from cyclopts import Parameter

from plait import (
    BadRequest,
    Client,
    Consumer,
    Leased,
    Queue,
    Received,
    SettingInvalid,
    Subscription,
    Topic,
    WrongKind,
)
from plait.cli.common.completers import TargetName
from plait.cli.common.delivery_options import ConsumerFlags
from plait.cli.common.filter_options import FilterFlags, ReadFlags
from plait.cli.common.message_format import to_json_line
from plait.cli.common.message_text import describe_briefly
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options, flags_given, parse_position
from plait.cli.common.pipes import can_wait_until_read, is_pipe, stop_without_reader, wait_until_read
from plait.cli.common.session import usage_error, with_client
from plait.client.queues.browse import Browsable
from plait.client.topics.subscription import AUTO_COMMIT_S
from plait.common import exit_codes

PREFETCH_RECORDS = 500
"""Maximum number of messages leased at a time."""
IDLE_CHECK_S = 0.25
"""Idle time after which the command checks whether any messages remain."""


def consume(
    target: TargetName,
    /,
    *,
    follow: Annotated[bool, Parameter(negative="", name=["--follow", "-f"])] = False,
    max_: Annotated[int | None, Parameter(name=["--max", "-n"])] = None,
    no_ack: Flag = False,
    consumer_flags: ConsumerFlags = ConsumerFlags(),  # noqa: B008 - frozen
    reading: ReadFlags = ReadFlags(),  # noqa: B008 - frozen
    filters: FilterFlags = FilterFlags(),  # noqa: B008 - frozen
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Print the messages of a queue or topic, one per line, until none are left.

    On a terminal, each body is formatted and followed by the message's key and headers.

    Parameters
    ----------
    target
        Queue or topic name.
    follow
        Keep waiting for new messages until Ctrl-C.
    max_
        Stop after this many messages, waiting for them if necessary.
    no_ack
        Print without consuming or committing offsets. A queue shows only ready messages.
    """
    try:
        start = parse_position(reading.from_) or "beginning"
        read_options: dict[str, Any] = {"from_": start, "filter": filters.filter(), "nearest": reading.nearest}
        reading.check()
        if max_ is not None and max_ < 1:
            raise ValueError(f"--max must be at least 1, got {max_}")
    except (ValueError, SettingInvalid) as error:
        return usage_error(str(error))

    async def work(client: Client) -> None:
        to_end = not follow and max_ is None  # stop when none are left; --max waits for more, as --follow does
        kind = (await client._look_up(target)).kind
        acknowledges = not no_ack and (kind == "queue" or reading.subscription is not None)
        printer = Printer(max_, options.json, waits_for_reader=_must_wait_for_reader(acknowledges, max_))
        unsupported = (
            flags_given(consumer_flags) if kind == "topic" else [*flags_given(reading), *flags_given(filters)]
        )
        if unsupported:  # ignoring a filter would consume the whole queue
            raise WrongKind(
                f"{target} is a {kind}, which does not support {', '.join(unsupported)}; nothing was consumed"
            )
        if kind == "queue":
            queue = await client.queue(target, create=False)
            await _from_queue(queue, printer, consumer_flags, follow=not to_end, ack=not no_ack)
            return
        topic = await client.topic(target, create=False)
        name = reading.subscription
        if name is None:
            async with topic.read(partition=reading.partition, to_end=to_end, **read_options) as reader:
                await printer.print_all(reader)
        elif reading.shared or await _is_only_shared(topic, name, reading):
            durable = False if reading.ephemeral else None  # None is not sent
            create_options = {"from_": start, "filter": read_options["filter"], "durable": durable}
            await _from_shared(topic, name, create_options, printer, follow=not to_end, ack=not no_ack)
        else:
            await _from_subscription(topic, name, read_options, printer, reading.group, to_end, ack=not no_ack)

    return with_client(options, work)


async def _is_only_shared(topic: Topic, name: str, reading: ReadFlags) -> bool:
    """Return whether `name` is a shared subscription, such as a worker's, and no stream subscription has it."""
    kinds = {each["kind"] for each in await topic.subscriptions() if each["subscription"] == name}
    if "shared" not in kinds or "stream" in kinds:
        return False
    if reading.group or reading.nearest:
        flag = "--group" if reading.group else "--nearest"
        raise WrongKind(f"{name} is a shared subscription, which does not support {flag}; nothing was consumed")
    return True


def _must_wait_for_reader(acknowledges: bool, max_records: int | None) -> bool:
    if not acknowledges or not is_pipe(sys.stdout):
        return False
    if can_wait_until_read():
        return True
    if max_records is None:
        raise BadRequest(
            "Windows does not tell which messages a pipe's reader has taken; nothing was consumed: "
            "write to a file, or pass --no-ack or --max"
        )
    return False


class Printer:
    """Writes messages to stdout, up to an optional limit."""

    def __init__(self, max_records: int | None, as_json: bool, waits_for_reader: bool = False) -> None:
        self.remaining = max_records
        self._waits_for_reader = waits_for_reader
        self._as_json = as_json
        stop_without_reader()
        self._out = sys.stdout.buffer
        self._is_readable = not as_json and self._out.isatty()

    def write(self, message: Received) -> None:
        """Print and flush one message. Raises BrokenPipeError if the reader has closed the pipe."""
        if self._is_readable:
            line = "\n".join(describe_briefly(message._record)).encode()
        else:
            line = to_json_line(message) if self._as_json else message.value
        self._out.write(line + b"\n")
        self._out.flush()
        if self.remaining is not None:
            self.remaining -= 1

    async def deliver(self, message: Received) -> None:
        """Print one message, and return once it may be acknowledged. Raises BrokenPipeError."""
        self.write(message)
        if self._waits_for_reader:
            await wait_until_read(self._out.fileno())

    @property
    def done(self) -> bool:
        """Whether the message limit has been reached."""
        return self.remaining == 0

    async def print_all(self, messages: AsyncIterator[Received]) -> None:
        """Print messages until the iterator ends or the limit is reached."""
        async for message in messages:
            await self.deliver(message)
            if self.done:
                return


def _prefetch(printer: Printer, ack: bool) -> int:
    if not ack:
        return 0  # the messages are only browsed
    return min(PREFETCH_RECORDS, printer.remaining or PREFETCH_RECORDS)


async def _from_queue(
    queue: Queue, printer: Printer, consumer_flags: ConsumerFlags, follow: bool, ack: bool
) -> None:
    async def has_ready() -> bool:
        if (await queue.describe()).settings["paused"]:
            exit_codes.print_error(
                f"queue {queue.name} is paused; resume it with: plait queue resume {shlex.quote(queue.name)}"
            )
            return False
        return await _has_ready(queue)

    consumer = queue.consume(
        prefetch=_prefetch(printer, ack), priority=consumer_flags.priority, exclusive=consumer_flags.exclusive
    )
    if ack:
        await _from_consumer(consumer, has_ready, printer, follow)
    elif follow or await has_ready():
        await _browse(consumer, queue, printer, follow)


async def _from_shared(
    topic: Topic, name: str, create_options: dict[str, Any], printer: Printer, follow: bool, ack: bool
) -> None:
    kwargs = {key: value for key, value in create_options.items() if value is not None}
    consumer = topic.subscribe(name, shared=True, prefetch=_prefetch(printer, ack), **kwargs)
    subscription = topic.shared_subscription(name)
    if ack:
        await _from_consumer(consumer, partial(_has_ready, subscription), printer, follow)
    else:
        await _browse(consumer, subscription, printer, follow)


async def _browse(consumer: Consumer, target: Browsable, printer: Printer, follow: bool) -> None:
    """Print each ready message once, leaving it available to other consumers. `consumer` receives nothing; it is
    attached so that the queue or subscription counts as in use.
    """
    printed: set[tuple[int, int]] = set()
    limit = min(printer.remaining or PREFETCH_RECORDS, PREFETCH_RECORDS)
    after = None
    async with consumer:
        while True:
            page = await target.peek(limit, order="delivery", after=after)
            for message in page:
                if (message.partition, message.offset) not in printed:
                    printed.add((message.partition, message.offset))
                    printer.write(message)
                    if printer.done:
                        return
            after = page.after
            if after is None:  # that was the last page, so with `follow` the scan starts again
                with trio.move_on_after(IDLE_CHECK_S):
                    # With a prefetch of 0 no message arrives. This pauses, and raises if the broker has refused
                    # the consumer.
                    await anext(consumer)
                if not follow:
                    return


async def _has_ready(target: Browsable) -> bool:
    """Return whether any message may be ready now. Delayed and leased messages do not count."""
    page = await target.peek(1, order="delivery")
    while not page.items and page.after is not None:
        page = await target.peek(1, order="delivery", after=page.after)
    return bool(page.items or page.unavailable)  # a partition without a leader may have ready messages


async def _from_consumer(
    consumer: Consumer, has_ready: Callable[[], Awaitable[bool]], printer: Printer, follow: bool
) -> None:
    """Print and acknowledge messages. Unless `follow` is set, stop when `has_ready` returns False."""
    async with consumer:
        while not printer.done:
            message = await anext(consumer) if follow else await _next_unless_drained(consumer, has_ready)
            if message is None:
                return
            try:
                await printer.deliver(message)
            except OSError:
                consumer.release_soon(message)
                raise
            message.ack_soon()


async def _next_unless_drained(consumer: Consumer, has_ready: Callable[[], Awaitable[bool]]) -> Leased | None:
    """Return the next message, or None once the broker has no ready ones.

    If nothing arrives for a moment, `has_ready` asks the broker. The consumer keeps receiving meanwhile, because
    `has_ready` may have to wait for a partition. It also goes on briefly after a False, because `has_ready` does
    not count the messages that are already on their way here.
    """
    with trio.move_on_after(IDLE_CHECK_S):
        return await anext(consumer)
    message = None
    async with trio.open_nursery() as nursery:

        async def end_when_drained() -> None:
            await consumer.flush()
            while await has_ready():  # noqa: ASYNC110 - it polls the broker
                await trio.sleep(IDLE_CHECK_S)
            nursery.cancel_scope.deadline = trio.current_time() + IDLE_CHECK_S

        nursery.start_soon(end_when_drained)
        message = await anext(consumer)
        nursery.cancel_scope.cancel()
    return message


async def _from_subscription(
    topic: Topic, name: str, read_options: dict[str, Any], printer: Printer, group: bool, to_end: bool, ack: bool
) -> None:
    every_s = AUTO_COMMIT_S if ack else None
    async with topic.subscribe(name, auto_commit_s=every_s, group=group, **read_options) as reader:
        if to_end and not group:  # --group implies --follow
            await _print_until_caught_up(reader, printer)
        else:
            await printer.print_all(reader)


async def _print_until_caught_up(reader: Subscription, printer: Printer) -> None:
    """Print messages until the subscription's lag is 0.

    The lag includes messages that the filter will skip, so the countdown may never reach 0 by itself. The lag is
    therefore fetched again whenever nothing arrives for a moment.
    """
    remaining = sum((await reader.lag()).values())
    while remaining > 0:
        message = None
        with trio.move_on_after(IDLE_CHECK_S):
            message = await anext(reader)
        if message is not None:
            await printer.deliver(message)
            remaining -= 1
        if message is None or remaining == 0:
            remaining = sum((await reader.lag()).values())
