"""`plait subscription`: list, create, delete and seek the subscriptions of a topic.

`plait subscription peek`, `pending`, `trace` and `claim`: what `plait queue` has, of shared subscriptions.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from cyclopts import App, Parameter

from plait import Client, Consumer, SettingInvalid, Topic
from plait.cli.commands.browse import MESSAGES, Find, PeekOptions, show_held, show_messages, show_trace
from plait.cli.commands.queue_admin import claim_by
from plait.cli.commands.resource import format_discards, look_for_letters
from plait.cli.common.filter_options import Wanted
from plait.cli.common.options import NOT_GIVEN, Duration, Options, duration_ms, position
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import usage, with_client
from plait.client.browse import Looking
from plait.client.queue_admin import CLAIM_RECORDS
from plait.client.shared_subscription import SharedOptions

app = App(name="subscription", help="List, create, delete and seek the subscriptions of a topic.")
app.command(
    "plait.cli.commands.subscription:peek",
    name="peek",
    help="Look at messages of a shared one without taking them.",
)
app.command(
    "plait.cli.commands.subscription:pending", name="pending", help="Show who has which messages of a shared one."
)
app.command(
    "plait.cli.commands.subscription:trace", name="trace", help="Show what a shared one has done with a message."
)
app.command(
    "plait.cli.commands.subscription:claim", name="claim", help="Take messages of a shared one from others."
)
COLUMNS = (
    "subscription",
    "kind",
    "backlog",
    "leased",
    "consumers",
    "positions",
    "trimmed",
    "durable",
    "discarded",
)
Kind = Literal["stream", "shared"]


@app.command(name="list")
def list_(topic: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
    """List the subscriptions of a topic: how much each has before it, and where it is in each partition."""

    async def work(client: Client) -> None:
        found = await (await client.topic(topic, create=False)).subscriptions()
        if options.json:
            print_json(found)
        elif found:
            print_table([_row(each) for each in found], COLUMNS)
        else:
            print(f"topic {topic} has no subscriptions; make one with: plait subscription create {topic} NAME")

    return with_client(options, work)


@app.command
def create(
    topic: str,
    name: str,
    /,
    *,
    from_: Annotated[str | None, Parameter(name="--from")] = None,
    max_deliveries: int | None = None,
    dead_letter: str | None = None,
    wanted: Wanted = Wanted(),  # noqa: B008 - frozen
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Create a shared subscription of a topic, which is consumed like a queue; no error if there is one like it.

    Subscriptions that are read in order need not be created: reading makes them.

    Parameters
    ----------
    name
        Letters, digits, dots, dashes and underscores.
    from_
        Where it starts: beginning, end, an offset, or a time such as 2026-01-31T12:00:00Z. Default beginning.
    max_deliveries
        Deliveries after which a message is given up. Default none.
    dead_letter
        The queue that takes what is given up. Default none: it is gone.
    """
    try:
        start = position(from_) or "beginning"
        given = {"max_deliveries": max_deliveries, "dead_letter": dead_letter, "filter": wanted.filter()}
    except (ValueError, SettingInvalid) as error:
        return usage(str(error))
    how: SharedOptions = {key: value for key, value in given.items() if value is not None}  # type: ignore[assignment]  # its keys

    async def work(client: Client) -> None:
        made = await (await client.topic(topic, create=False)).create_subscription(name, from_=start, **how)
        if options.json:
            print_json(made)
        else:
            print(f"subscription {name} of topic {topic} is there")
        await look_for_letters(client, dead_letter)

    return with_client(options, work)


@app.command
def delete(
    topic: str,
    name: str,
    /,
    *,
    kind: Kind | None = None,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Delete a subscription; whoever consumes it is told.

    Parameters
    ----------
    kind
        Which one, if a stream and a shared subscription have that name.
    """

    async def work(client: Client) -> None:
        await (await client.topic(topic, create=False)).delete_subscription(name, kind=kind)
        if options.json:
            print_json({"deleted": name})
        else:
            print(f"subscription {name} of topic {topic} is deleted")

    return with_client(options, work)


@app.command
def seek(
    topic: str,
    name: str,
    to: str,
    /,
    *,
    partition: int | None = None,
    kind: Kind | None = None,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Set a subscription back or forward, while it is consumed: what comes from there on comes again.

    Parameters
    ----------
    to
        beginning, end, an offset, or a time such as 2026-01-31T12:00:00Z.
    partition
        Only there; else in all partitions.
    kind
        Which one, if a stream and a shared subscription have that name.
    """
    try:
        where = position(to)
    except ValueError as error:
        return usage(str(error))
    assert where is not None, "it is an argument"

    async def work(client: Client) -> None:
        found: Topic = await client.topic(topic, create=False)
        offsets = await found.seek_subscription(name, where, partition=partition, kind=kind)
        if options.json:
            print_json({str(number): offset for number, offset in offsets.items()})
        else:
            rows = [{"partition": number, "offset": offset} for number, offset in sorted(offsets.items())]
            print_table(rows, ("partition", "offset"), f"subscription {name} goes on at")

    return with_client(options, work)


def _row(found: dict[str, Any]) -> dict[str, Any]:
    return {
        **found,
        "backlog": found.get("lag_records", found.get("backlog_records")),
        "positions": " ".join(f"{number}:{offset}" for number, offset in found.get("positions", ())),
        "trimmed": found.get("trimmed_records"),
        "discarded": format_discards(found.get("discarded", {})),
    }


def peek(
    topic: str,
    name: str,
    /,
    *,
    next_: Annotated[bool, Parameter(name="--next", negative="")] = False,
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = MESSAGES,
    after: str | None = None,
    wanted: PeekOptions = PeekOptions(),  # noqa: B008 - frozen
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Look at the messages that a shared subscription is not done with; they stay as they are.

    Parameters
    ----------
    next_
        Those that are ready, in the order in which they will be delivered. Else all, the oldest first.
    max_
        How many.
    after
        Go on where an earlier look has ended, as it said.
    """
    return show_messages(_shared(topic, name), next_, max_, after, wanted, options)


def pending(
    topic: str,
    name: str,
    /,
    *,
    consumer: str | None = None,
    idle: Duration = NOT_GIVEN,
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = 1_000,
    partition: int | None = None,
    after: str | None = None,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Show the messages of a shared subscription that consumers have, by consumer.

    Parameters
    ----------
    consumer
        Only what that one has.
    idle
        Only what it has had for so long: 250ms, 30s, 15m.
    max_
        How many lines; each is for messages that were leased together.
    partition
        Only that partition.
    after
        Go on where an earlier look has ended, as it said.
    """
    return show_held(_shared(topic, name), consumer, idle, max_, partition, after, options)


def trace(
    topic: str,
    name: str,
    offset: int,
    /,
    *,
    partition: int = 0,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Show how far a shared subscription is with a message, and what has happened to it there.

    Parameters
    ----------
    offset
        Its place in its partition, as publishing it has said.
    """
    return show_trace(_shared(topic, name), topic, partition, offset, options)


def claim(
    topic: str,
    name: str,
    /,
    *,
    idle: Annotated[int | None, Parameter(converter=duration_ms)],
    max_: Annotated[int, Parameter(name=["--max", "-n"])] = CLAIM_RECORDS,
    take: Annotated[bool, Parameter(negative="")] = False,
    options: Options = Options(),  # noqa: B008 - frozen
) -> int:
    """Take messages from consumers that have held them for long, and give them back, for others.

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
        found = await client.topic(topic, create=False)
        await found.shared_subscription(name).pending(1)  # consuming would make one that is not there
        return found.subscribe(name, shared=True, prefetch=0)

    return claim_by(consumer, f"subscription {name}", idle, max_, take, options)


def _shared(topic: str, name: str) -> Find:
    async def find(client: Client) -> Looking:
        return (await client.topic(topic, create=False)).shared_subscription(name)

    return find
