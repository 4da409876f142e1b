"""`plait queue purge`, `redrive`, `claim`: what operators do with the messages of a queue."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import asdict
from typing import Annotated

import anyio
from cyclopts import Parameter

from plait import Client, Consumer, Queue
from plait.cli.commands.consume import Printer
from plait.cli.common.options import Options, duration_ms
from plait.cli.common.output import Progress, print_json
from plait.cli.common.session import usage, with_client
from plait.client.queue_admin import CLAIM_RECORDS, REDRIVE_LOOK_S, Redriven
from plait.config import exit_codes
from plait.config.escaping import escape

Flag = Annotated[bool, Parameter(negative="")]


def purge(name: str, /, *, leased: Flag = False, yes: Flag = False, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """Remove all messages of a queue that nobody holds.

    What is published once this has ended stays. The queue and its settings stay, too.

    Parameters
    ----------
    leased
        Those that consumers hold, too: their acknowledgements will be refused.
    yes
        Do not ask.
    """
    which = "all messages" if leased else "all messages that nobody holds"
    if not yes and (refusal := _refusal(f"Remove {which} of queue {name} for good?")) is not None:
        return refusal

    async def work(client: Client) -> None:
        records = await (await client.queue(name, create=False)).purge(leased=leased)
        if options.json:
            print_json({"purged": name, "records": records})
        else:
            print(f"queue {name}: {records:,} messages removed")

    return with_client(options, work)


def claim(
    name: str,
    /,
    *,
    idle: Annotated[int | None, Parameter(converter=duration_ms)],
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = CLAIM_RECORDS,
    take: Flag = False,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Take messages from consumers that have held them for long, and give them back to the queue, for others.

    Parameters
    ----------
    idle
        Only those that were held for at least so long: 30s, 15m, 12h.
    max_
        At most so many.
    take
        Print and acknowledge them instead, as plait consume does.
    """

    async def consumer(client: Client) -> Consumer:
        return (await client.queue(name, create=False)).consume(prefetch=0)

    return claim_by(consumer, f"queue {name}", idle, max_, take, options)


def claim_by(
    attached: Callable[[Client], Awaitable[Consumer]],
    what: str,
    idle: int | None,
    max_: int,
    take: bool,
    options: Options,
) -> int:
    """See `claim`. `attached`: a consumer that gets nothing but what it claims."""

    async def work(client: Client) -> None:
        async with await attached(client) as consumer:  # what is not acknowledged goes back at the end
            claimed = await consumer.claim(idle_s=(idle or 0) / 1_000, limit=max_, counts=False)
            printer = Printer(None, options.json)
            for _ in claimed if take else ():
                message = await anext(consumer)
                printer.write(message)
                message.ack_soon()
            await consumer.flush()
        if take:
            return
        if options.json:
            print_json({"claimed": what.partition(" ")[2], "records": len(claimed)})
        else:
            print(f"{what}: {len(claimed):,} messages are back, for others")

    return with_client(options, work)


def redrive(
    name: str,
    /,
    *,
    to: str | None = None,
    from_: Annotated[str | None, Parameter(name="--from")] = None,
    max_: Annotated[int | None, Parameter(name=["--max", "-n"])] = None,
    no_wait: Flag = False,
    status: Flag = False,
    stop: Flag = False,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Take dead letters back to the queues that they came from. Ctrl-C ends the command, not what it began.

    Parameters
    ----------
    name
        The dead-letter queue.
    to
        All of them go to this queue or topic instead.
    from_
        Only those that died in this queue.
    max_
        At most so many.
    no_wait
        Return at once; --status shows how far it is.
    status
        Begin nothing: show how far the last one is.
    stop
        Begin nothing: have the one under way take no more, and give back what was not sent.
    """
    if (status or stop) and ((status and stop) or no_wait or (to, from_, max_) != (None, None, None)):
        return usage("--status and --stop begin nothing: give one of them, and nothing else")

    async def work(client: Client) -> None:
        queue = await client.queue(name, create=False)
        if stop:
            found = await queue.stop_redrive()
        elif status:
            found = await queue.redriven()
        else:
            found = await queue.redrive(to=to, from_=from_, limit=max_, wait=False)
            if not no_wait:
                found = await _to_the_end(queue, found)
        if options.json:
            print_json(asdict(found))
        else:
            print("\n".join(map(escape, _told(name, found))))

    return with_client(options, work)


async def _to_the_end(queue: Queue, found: Redriven) -> Redriven:
    problem = ""
    with Progress(f"redrive {queue.name}", None) as progress:
        while found.state == "running":
            if found.problem != problem and found.problem:
                exit_codes.complain(f"waits: {found.problem}")
            problem, moved = found.problem, found.moved
            await anyio.sleep(REDRIVE_LOOK_S)
            found = await queue.redriven()
            progress.advance(found.moved - moved)
    return found


def _told(name: str, found: Redriven) -> Iterator[str]:
    if found.state == "none":
        yield f"queue {name}: there was no redrive"
        return
    yield f"queue {name}: redrive {found.state}, {found.moved:,} messages moved"
    for target, count in found.waiting.items():
        yield f"  {count:,} on their way to {target}"
    for why, count in found.stayed.items():
        yield f"  {count:,} stayed: {why}"
    if found.problem:
        yield f"  waits: {found.problem}"


def _refusal(question: str) -> int | None:
    """Ask whoever sits there; the exit code if it is not to be done."""
    if not sys.stdin.isatty():
        return usage("this cannot be undone: say --yes")
    sys.stderr.write(f"{escape(question)} [y/N] ")
    sys.stderr.flush()
    if sys.stdin.readline().strip().lower() in ("y", "yes"):
        return None
    return usage("nothing was done")
