"""`plait queue purge`, `redrive` and `claim`: admin operations on a queue's messages."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from dataclasses import asdict, dataclass
from typing import Annotated

import anyio
from cyclopts import Parameter

from plait import Client, Consumer, Queue
from plait.cli.commands.browse import Idle
from plait.cli.commands.consume import Printer
from plait.cli.common.completers import QueueName, SubscriptionName, TargetName
from plait.cli.common.dry_run import DryRun, preview_loss
from plait.cli.common.options import DEFAULT_OPTIONS, Flag, Options
from plait.cli.common.output import emit, print_json
from plait.cli.common.session import confirm, connected, usage_error, with_client
from plait.client.queues.admin import CLAIM_RECORDS, REDRIVE_POLL_S, RedriveStatus
from plait.common import exit_codes
from plait.common.escaping import escape
from plait.common.plural import plural
from plait.common.progress import Progress
from plait.wire.native.requests.queue_admin import Purge

NO_ORIGIN = "not dead-lettered, so the origin is unknown; pass --to QUEUE"


@Parameter(name="*")
@dataclass(frozen=True, kw_only=True)
class ClaimOptions:
    idle: Idle
    max_: Annotated[int, Parameter(name=["--max", "-n"], help="Maximum number of messages.")] = CLAIM_RECORDS
    ack: Annotated[Flag, Parameter(help="Print and acknowledge the messages instead of requeuing them.")] = False


def purge(
    name: QueueName,
    /,
    *,
    leased: Flag = False,
    yes: Flag = False,
    dry_run: DryRun = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Delete all messages of a queue except those delivered and awaiting acknowledgement.

    The queue, its settings and messages published after the purge are kept.

    Parameters
    ----------
    name
        Queue name.
    leased
        Also delete messages that consumers currently hold. Their acknowledgements will be rejected.
    yes
        Skip the confirmation prompt.
    """
    if dry_run:
        return with_client(options, lambda client: preview_loss(client, options, Purge(name, [], leased)))
    which = "all messages" if leased else "all unleased messages"
    if not yes:
        exit_code = confirm(f"Permanently delete {which} of queue {name}?")
        if exit_code is not None:  # not confirmed
            return exit_code

    async def work(client: Client) -> None:
        queue = await client.queue(name, create=False)
        records = await queue.purge(leased=leased)
        emit(options, {"purged": name, "records": records}, f"queue {name}: {plural(records, 'message')} removed")

    return with_client(options, work)


def claim(name: QueueName, /, *, flags: ClaimOptions, options: Options = DEFAULT_OPTIONS) -> int:
    """Requeue messages that stalled consumers have received but not acknowledged.

    Parameters
    ----------
    name
        Queue name.
    """

    async def consumer(client: Client) -> Consumer:
        return (await client.queue(name, create=False)).consume(prefetch=0)

    return run_claim(consumer, f"queue {name}", flags, options)


@connected
async def run_claim(
    client: Client,
    open_consumer: Callable[[Client], Awaitable[Consumer]],
    label: str,
    flags: ClaimOptions,
    options: Options,
) -> None:
    """Take over stalled consumers' messages with a temporary consumer, and requeue or acknowledge them.

    `open_consumer` must use prefetch=0, so that it receives only the claimed messages. `label` is "queue NAME" or
    "subscription NAME".
    """
    _, _, name = label.partition(" ")
    async with await open_consumer(client) as consumer:  # closing requeues unacknowledged messages
        # `counts=False` keeps the claim from counting as a delivery.
        claimed = await consumer.claim(idle_s=(flags.idle or 0) / 1_000, limit=flags.max_, counts=False)
        printer = Printer(max_records=None, as_json=options.json)
        if flags.ack:
            for _ in claimed:  # the consumer receives each claimed message
                message = await anext(consumer)
                printer.write(message)
                message.ack_soon()
        await consumer.flush()
    if flags.ack:  # the printed messages are the whole output
        return
    emit(
        options,
        {"claimed": name, "records": len(claimed)},
        f"{label}: {plural(len(claimed), 'message')} requeued",
    )


def redrive(
    name: QueueName,
    /,
    *,
    to: TargetName | None = None,
    from_: Annotated[TargetName | None, Parameter(name="--from")] = None,
    subscription: SubscriptionName | None = None,
    max_: Annotated[int | None, Parameter(name=["--max", "-n"])] = None,
    no_wait: Flag = False,
    status: Flag = False,
    stop: Flag = False,
    options: Options = DEFAULT_OPTIONS,
) -> int:
    """Move dead letters back to their source queues and shared subscriptions.

    The redrive runs in the broker and continues after Ctrl-C.

    Parameters
    ----------
    name
        Name of the dead-letter queue.
    to
        Move the messages to this queue or topic instead of their source queues.
    from_
        Only messages dead-lettered from this queue or topic.
    subscription
        Only messages dead-lettered by a shared subscription with this name.
    max_
        Maximum number of messages.
    no_wait
        Start the redrive and return immediately. Check its progress with --status.
    status
        Show the progress of the latest redrive instead of starting one.
    stop
        Stop the running redrive. Unsent messages return to the dead-letter queue.
    """
    has_start_flags = no_wait or any(value is not None for value in (to, from_, subscription, max_))
    if [status, stop, has_start_flags].count(True) > 1:
        return usage_error("--status and --stop cannot be combined with each other or with other redrive flags")

    async def work(client: Client) -> None:
        queue = await client.queue(name, create=False)
        if stop:
            result = await queue.stop_redrive()
        elif status:
            result = await queue.redrive_status()
        else:
            result = await queue.redrive(to=to, from_=from_, subscription=subscription, limit=max_, wait=False)
            if not no_wait:
                result = await _wait_for_redrive(queue, result)
        if options.json:
            print_json(asdict(result))
        else:
            print("\n".join(map(escape, _format_redrive(name, result))))

    return with_client(options, work)


async def _wait_for_redrive(queue: Queue, status: RedriveStatus) -> RedriveStatus:
    previous_problem = ""
    with Progress(f"redrive {queue.name}", None) as progress:
        while status.state == "running":
            if status.problem and status.problem != previous_problem:
                exit_codes.print_error(f"blocked: {status.problem}")
            previous_problem = status.problem
            moved_before = status.moved
            await anyio.sleep(REDRIVE_POLL_S)
            status = await queue.redrive_status()
            progress.advance(status.moved - moved_before)
    return status


def _format_redrive(name: str, status: RedriveStatus) -> Iterator[str]:
    if status.state == "none":
        yield f"queue {name}: no redrive has been started"
        return
    yield f"queue {name}: redrive {status.state}, {plural(status.moved, 'message')} moved"
    for target, count in status.waiting.items():
        yield f"  {count:,} in flight to {target}"
    for reason, count in status.stayed.items():
        yield f"  {count:,} skipped: {NO_ORIGIN if reason == 'no dead letter' else reason}"
    if status.problem:
        yield f"  blocked: {status.problem}"
