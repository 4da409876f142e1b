"""What `plait topic` and `plait queue` have in common: create, list, describe, delete.

Commands that `plait queue` and `plait topic` have alike: list, describe, resize, set, delete.

What `plait queue` and `plait topic` change of something that serves: settings, and whether a queue delivers.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from cyclopts import App

from plait import Client, Description, NotFound, Queue, Topic, WrongKind
from plait.cli.commands import resource
from plait.cli.common.options import DURATION, DURATION_MS, NOT_GIVEN, Options, format_duration
from plait.cli.common.output import print_json, print_table
from plait.cli.common.session import usage, with_client
from plait.client import dead_letter
from plait.config.exit_codes import complain
from plait.config.settings import format_size, parse_size

dead_letter.logger.addHandler(logging.NullHandler())  # `look_for_letters` prints the CLI's own warning

Kind = Literal["topic", "queue"]
WORDS = {"none": None, "yes": True, "true": True, "no": False, "false": False}
"""Values of settings that are words."""

LIST_COLUMNS = {
    "topic": ("name", "partitions", "records", "bytes"),
    "queue": ("name", "partitions", "backlog", "bytes", "leased", "consumers"),
}
PARTITION_COLUMNS = {
    "topic": (
        *("partition", "start", "end", "backlog_records", "backlog_bytes"),
        *("leader", "replicas", "caught_up", "failure"),
    ),
    "queue": (
        *("partition", "start", "end", "backlog_records", "backlog_bytes", "leased", "consumers"),
        *("leader", "replicas", "caught_up", "failure"),
    ),
}


def create(options: Options, kind: Kind, name: str, given: Mapping[str, Any], more: Sequence[str] | None) -> int:
    """Create, and show what was made."""
    settings = {key: value for key, value in given.items() if value != NOT_GIVEN}
    try:
        others = dict(setting_of(text) for text in more or ())
    except ValueError as error:
        return usage(str(error))
    if twice := settings.keys() & others.keys():
        return usage(f"{min(twice)} is given twice: leave out one of them")
    settings |= others

    async def work(client: Client) -> None:
        made = await (client.queue(name, **settings) if kind == "queue" else client.topic(name, **settings))
        found = await made.describe()
        if options.json:
            print_json(found.details)
        else:
            print(f"{kind} {name} is there, with {_counted(found.partitions, 'partition')}")
        await look_for_letters(client, settings.get("dead_letter"))

    return with_client(options, work)


def list_all(options: Options, kind: Kind) -> int:
    """A line for each."""

    async def work(client: Client) -> None:
        found = await client.list(kind)
        if options.json:
            print_json([each.details for each in found])
        elif found:
            print_table([_row(each) for each in found], LIST_COLUMNS[kind])
        else:
            print(f"there is no {kind}; make one with: plait {kind} create NAME")

    return with_client(options, work)


def describe(options: Options, kind: Kind, name: str) -> int:
    """Everything about one."""

    async def work(client: Client) -> None:
        item = await existing(client, kind, name)
        found = await item.describe()
        subscriptions = await item.subscriptions() if isinstance(item, Topic) else []
        if options.json:
            print_json({**found.details, "subscriptions": subscriptions})
            return
        settings = [{"setting": key, "value": plain(key, value)} for key, value in found.settings.items()]
        print_table(settings, ("setting", "value"), f"{kind} {name}")
        print()
        print_table(_partitions(found), PARTITION_COLUMNS[kind])
        for line in _letters(found):
            print(f"\n{line}")
        if kind == "queue" and found.discarded:
            print(f"\ndiscarded: {format_discards(found.discarded)}")
        if subscriptions:
            print()
            print_table(
                [_subscription(each) for each in subscriptions], ("subscription", "kind", "lag", "discarded")
            )

    return with_client(options, work)


def resize(options: Options, kind: Kind, name: str, partitions: int, replicas: int) -> int:
    """More partitions, or another number of replicas."""
    if not partitions and not replicas:
        return usage("say --partitions, or --replicas, or both")

    async def work(client: Client) -> None:
        await existing(client, kind, name)
        found = await client.resize(name, partitions=partitions, replicas=replicas)
        if options.json:
            print_json(found.details)
        else:
            print(f"{kind} {name} has {_counted(found.partitions, 'partition')} now")

    return with_client(options, work)


def delete(options: Options, kind: Kind, name: str) -> int:
    """Delete; a name of the other kind is left alone."""

    async def work(client: Client) -> None:
        item = await existing(client, kind, name)
        await item.delete()
        if options.json:
            print_json({"deleted": name})
        else:
            print(f"{kind} {name} is deleted")

    return with_client(options, work)


async def look_for_letters(client: Client, queue: str | None) -> None:
    """Say so where the queue that dead letters are to go to is not there: a name may be mistyped."""
    if queue is not None:
        try:
            await client.describe(queue)
        except NotFound:
            complain(f"there is no queue {queue} yet: dead letters wait until there is one")


async def existing(client: Client, kind: Kind, name: str) -> Queue | Topic:
    """The topic or queue of that name. Raises NotFound, WrongKind."""
    found = await client.describe(name)
    if found.kind != kind:
        raise WrongKind(f"{name} is a {found.kind}, not a {kind}; nothing was done: say plait {found.kind} ...")
    return await (client.queue(name, create=False) if kind == "queue" else client.topic(name, create=False))


def _row(found: Description) -> dict[str, Any]:
    details = _partitions(found)
    return {
        "name": found.name,
        "partitions": found.partitions,
        "records": sum(each["end"] - each["start"] for each in details),
        "backlog": sum(each["backlog_records"] for each in details),
        "bytes": sum(each["backlog_bytes"] for each in details),
        "leased": sum(each["leased"] for each in details),
        "consumers": max((each.get("consumers", 0) for each in details), default=0),  # each is in all of them
    }


def _partitions(found: Description) -> list[dict[str, Any]]:
    details: list[dict[str, Any]] = found.details.get("partitions_detail", [])
    return [
        {
            **each,
            "failure": each.get("failure") or None,
            "replicas": _nodes(each.get("replicas")),
            "caught_up": _nodes(each.get("caught_up")),
        }
        for each in details
    ]


def _letters(found: Description) -> list[str]:
    """What a queue has given up that is not in its dead-letter queue yet: a line for each reason."""
    waiting: Counter[str] = Counter()
    for each in found.details.get("partitions_detail", []):
        waiting[each.get("dead_letters_problem", "")] += each.get("dead_letters", 0)
    target = found.settings.get("dead_letter")
    return [
        f"{_counted(count, 'dead letter')} on the way to {target}" + (f", held up: {problem}" if problem else "")
        for problem, count in sorted(waiting.items())
        if count
    ]


def _nodes(nodes: Sequence[int] | None) -> str | None:
    """Node ids in a column: "1,2,3"."""
    return ",".join(str(node) for node in nodes) if nodes else None


def _subscription(found: Mapping[str, Any]) -> dict[str, Any]:
    lag = found.get("lag_records", found.get("backlog_records"))
    return {**found, "lag": lag, "discarded": format_discards(found.get("discarded", {}))}


def format_discards(counts: Mapping[str, int]) -> str | None:
    """Format counts as "2 expired, 1 rejected"; None if there are none."""
    return ", ".join(f"{records} {reason}" for reason, records in sorted(counts.items())) or None


def setting_of(text: str) -> tuple[str, Any]:
    """Name and value from NAME=VALUE, where times and sizes may have units. Raises ValueError."""
    key, equals, value = text.partition("=")
    if not equals or not key:
        raise ValueError(f"a setting is written NAME=VALUE, not {text!r}")
    key = key.strip().replace("-", "_")
    duration = DURATION.fullmatch(value)
    if key.endswith("_ms") and duration is not None:
        return key, round(float(duration[1]) * DURATION_MS[duration[2]])
    if key.endswith("_bytes") and value != "none":
        return key, parse_size(value)
    if key == "dead_letter" and value != "none":  # a queue may be named 007 or yes
        return key, value
    return key, value_of(value)


def value_of(text: str) -> Any:
    """A whole number, yes or no, none, or the text itself."""
    if text in WORDS:
        return WORDS[text]
    return int(text) if text.isascii() and text.isdigit() else text


def plain(key: str, value: Any) -> str:
    """The value of a setting, as commands take it."""
    if value is None:
        return "none"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if key.endswith("_ms"):
        return format_duration(value)
    return format_size(value) if key.endswith("_bytes") else str(value)


def _counted(count: int, noun: str) -> str:
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def add_commands(app: App, kind: Kind, *, listed: str, shown: str, example: str) -> None:
    """Give them to the app of queues or topics. The words are what help says: what is listed with each, what is
    shown of one, and an example of other settings."""

    @app.command(name="list", help=f"List all {kind}s{listed}.")
    def list_(*, options: Options = Options()) -> int:  # noqa: B008 - frozen
        return resource.list_all(options, kind)

    @app.command(help=f"Show a {kind}: {shown}.")
    def describe(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
        return resource.describe(options, kind, name)

    @app.command(help=f"Give a {kind} more partitions, or another number of replicas, while it serves.")
    def resize(
        name: str,
        /,
        *,
        partitions: int = 0,
        replicas: int = 0,
        options: Options = Options(),  # noqa: B008 - frozen
    ) -> int:
        """Have more partitions or other replicas.

        Parameters
        ----------
        partitions
            How many it is to have: more than now. Keys may go to other partitions from then on.
        replicas
            Copies of each partition, on as many nodes.
        """
        return resource.resize(options, kind, name, partitions, replicas)

    @app.command(name="set", help=f"Give settings of a {kind} other values, while it serves: {example}.")
    def set_(
        name: str,
        /,
        *settings: str,
        options: Options = Options(),  # noqa: B008 - frozen
    ) -> int:
        """Have other values.

        Parameters
        ----------
        settings
            NAME=VALUE each, by the names that `describe` shows; times and sizes may have units.
        """
        return resource.change(options, kind, name, settings)

    @app.command(help=f"Delete a {kind} with everything in it.")
    def delete(name: str, /, *, options: Options = Options()) -> int:  # noqa: B008 - frozen
        return resource.delete(options, kind, name)


def change(options: Options, kind: Kind, name: str, texts: Sequence[str]) -> int:
    """Give settings other values, and show those."""
    try:
        settings = dict(setting_of(text) for text in texts)
    except ValueError as error:
        return usage(str(error))
    if not settings:
        return usage("say what is to change, as NAME=VALUE")

    async def work(client: Client) -> None:
        await existing(client, kind, name)
        found = await client.change(name, **settings)
        if options.json:
            print_json(found.details)
        else:
            told = ", ".join(f"{key} is {plain(key, found.settings[key])}" for key in settings)
            print(f"{kind} {name} is changed: {told}")
        await look_for_letters(client, settings.get("dead_letter"))

    return with_client(options, work)


def pause(options: Options, name: str, *, paused: bool) -> int:
    """Have a queue deliver nothing, or again."""

    async def work(client: Client) -> None:
        await existing(client, "queue", name)
        found = await client.change(name, paused=paused)
        if options.json:
            print_json(found.details)
        else:
            told = "is paused: it takes messages and delivers none" if paused else "delivers again"
            print(f"queue {name} {told}")

    return with_client(options, work)
