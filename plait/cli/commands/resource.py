"""Commands shared by `plait topic` and `plait queue`: create, list, describe, resize, set and delete."""

from __future__ import annotations

import json
import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import isfinite
from typing import Any, Literal

from cyclopts import App

from plait import Client, Description, NotFound, Queue, Topic, WrongKind
from plait.cli.common import warnings
from plait.cli.common.completers import QueueName, TopicName
from plait.cli.common.dry_run import DryRun, preview, preview_loss, warning_of_dependents
from plait.cli.common.options import DEFAULT_OPTIONS, NOT_GIVEN, Options
from plait.cli.common.output import emit, print_json, print_line, print_table
from plait.cli.common.session import connected, usage_error, with_client
from plait.cli.common.stuck import print_stuck, require_quorum
from plait.client.settings import broker_logger, dead_letter_logger, log_warnings
from plait.common.exit_codes import print_error
from plait.common.plural import plural
from plait.config.values import BOOLEANS, format_duration, format_size, is_none, parse_duration_ms, parse_size
from plait.wire.errors import PlaitError
from plait.wire.native.requests.core import Change, Delete
from plait.wire.queue_arguments import given_arguments, inexact_settings
from plait.wire.setting_limits import RATE_LIMITS

dead_letter_logger.addHandler(logging.NullHandler())  # the CLI prints its own warning
broker_logger.addHandler(warnings.WarningPrinter())

Kind = Literal["topic", "queue"]

LIST_COLUMNS = {
    "topic": ("name", "partitions", "records", "bytes"),
    "queue": ("name", "partitions", "backlog", "bytes", "leased", "consumers"),
}
_LOG_COLUMNS = ("partition", "start", "end", "backlog_records", "backlog_bytes")
_REPLICA_COLUMNS = ("leader", "replicas", "caught_up", "failure")
PARTITION_COLUMNS = {
    "topic": (*_LOG_COLUMNS, *_REPLICA_COLUMNS),
    "queue": (*_LOG_COLUMNS, "leased", "consumers", *_REPLICA_COLUMNS),
}
_DURATION_FLAGS = (
    "lease",
    "retention",
    "local_retention",
    "tombstone",
    "compact_lag",
    "delay",
    "message_ttl",
    "dedup_window",
    "expires",
)
"""The flags of `create` whose settings are named with the suffix "_ms"."""
_UNSET = {"replicas": "cluster default", "max_record_bytes": "node default", "exclusive": "no"}
"""What to print for an unset setting, where "none" would mislead."""
# These two replace cells in the row of a damaged or an unavailable partition. None is printed as a dash.
_DAMAGED_FIGURES = {"end": None, "backlog_records": warnings.DAMAGED, "backlog_bytes": None}
_UNKNOWN_FIGURES = dict.fromkeys(("start", "end", "backlog_records", "leased", "consumers", "leader"))


def create(
    options: Options, kind: Kind, name: str, flags: Mapping[str, Any], assignments: Sequence[str] | None
) -> int:
    """Create a queue or topic with the settings in `flags` and the NAME=VALUE strings in `assignments`."""
    settings = {key: value for key, value in flags.items() if value != NOT_GIVEN}
    try:
        assigned = dict(parse_setting(text) for text in assignments or ())
    except ValueError as error:
        return usage_error(str(error))
    if duplicates := settings.keys() & assigned.keys():
        return usage_error(f"{min(duplicates)} is given twice; remove one")
    settings |= assigned

    async def work(client: Client) -> None:
        # Unlike `client.queue`, this also fails if a worker's queue has other settings.
        created = client._handle_for(await client._describe_or_create(kind, name, True, settings))
        description = await created.describe()
        emit(
            options,
            description.details,
            f"{kind} {name} is ready with {plural(description.partitions, 'partition')}",
        )
        await warn_missing_dead_letter_queue(client, settings.get("dead_letter"))

    return with_client(options, work)


@connected
async def list_all(client: Client, options: Options, kind: Kind) -> None:
    descriptions = await client.list(kind)
    if kind == "queue" and any(_is_replicated(description) for description in descriptions):
        await _add_consumers(client, descriptions)
    if options.json:
        print_json([description.details for description in descriptions])
    elif descriptions:
        print_table([_row(description) for description in descriptions], LIST_COLUMNS[kind])
    else:
        print(f"no {kind}s; create one with: plait {kind} create NAME")
    warnings.warn_failures(partition for description in descriptions for partition in _partition_rows(description))


@connected
async def describe(client: Client, options: Options, kind: Kind, name: str) -> None:
    """Print the settings, partitions and subscriptions of a queue or topic."""
    await require_quorum(client, name)
    item = await open_existing(client, kind, name)
    description = await item.describe()
    subscriptions = await item.subscriptions() if isinstance(item, Topic) else []
    if description.details.get("dead_letter_missing"):
        warnings.warn_missing_target(description.settings["dead_letter"], f"queue {name}")
    warnings.warn_missing_targets(subscriptions)
    log_warnings(description.details)
    if options.json:
        print_json({**description.details, "subscriptions": subscriptions})
        return
    _print_settings(description, kind, name)
    print()
    if declared := given_arguments(description.settings.get("attributes")):
        rows = [
            {"argument": key, "declared": json.dumps(value, ensure_ascii=False, default=str)}
            for key, value in declared.items()
        ]
        print_table(rows, ("argument", "declared"), "AMQP declaration")
        print()
    partitions = _partition_rows(description)
    print_table(partitions, _partition_columns(kind, description))
    # With tiered storage, a partition's old records are only in the archive.
    tiered = [partition for partition in partitions if "archived_bytes" in partition]
    if tiered:
        print()
        print_table(tiered, ("partition", "local_start", "local_bytes", "archived_bytes"))
    for line in _pending_dead_letters(description):
        print()
        print_line(line)
    if kind == "queue" and description.discarded:
        print(f"\ndiscarded: {format_discards(description.discarded)}")
    print_tenants(description.tenants)
    if subscriptions:
        print()
        print_table(
            [_subscription_row(subscription) for subscription in subscriptions],
            ("subscription", "kind", "lag", "discarded"),
        )
    print_stuck(description.stuck, f"{kind} {name}")
    for subscription in subscriptions:
        # Leave out the reasons that were just printed for the topic.
        own = [reason for reason in subscription.get("stuck", ()) if reason not in description.stuck]
        print_stuck(own, f"subscription {subscription['subscription']}")


def _print_settings(description: Description, kind: Kind, name: str) -> None:
    """Print the settings. For one that a policy overrides, also print its source and the declared value."""
    sources = description.setting_sources
    amqp_values = inexact_settings(description.settings)  # AMQP arguments that the settings only approximate
    rows = []
    for key, value in description.settings.items():
        is_overridden = key in sources
        shown = value if is_overridden else amqp_values.get(key, value)
        row = {"setting": key, "value": format_setting(key, shown), "source": kind}
        if sources.get(key):
            declared = format_setting(key, description.details["declared_settings"][key])
            row["source"] = f"{sources[key]} (without it: {declared})"
        rows.append(row)
    columns = ("setting", "value", "source") if sources else ("setting", "value")
    print_table(rows, columns, f"{kind} {name}")


def resize(options: Options, kind: Kind, name: str, partitions: int, replicas: int) -> int:
    """Add partitions or change the replication factor. A count of 0 leaves that value unchanged."""
    if not partitions and not replicas:
        return usage_error("pass --partitions, --replicas or both")

    async def work(client: Client) -> None:
        await open_existing(client, kind, name)
        description = await client.resize(name, partitions=partitions, replicas=replicas)
        if options.json:
            print_json(description.details)
        else:
            replica_note = f", and {plural(replicas, 'replica')} of each as far as nodes allow" if replicas else ""
            print_line(f"{kind} {name} has {plural(description.partitions, 'partition')}{replica_note}")

    return with_client(options, work)


@connected
async def delete(client: Client, options: Options, kind: Kind, name: str, dry_run: bool) -> None:
    """Delete a queue or topic. Fails if `kind` is "queue" but `name` is a topic, or the reverse."""
    item = await open_existing(client, kind, name)
    if dry_run:
        await preview_loss(client, options, Delete(name))
        return
    async with warning_of_dependents(client, Delete(name)):
        await item.delete()
        emit(options, {"deleted": name}, f"deleted {kind} {name}")


async def warn_missing_dead_letter_queue(client: Client, queue: str | None) -> None:
    """Warn if the dead-letter queue does not exist, since its name may be mistyped."""
    if queue is not None:
        try:
            await client._look_up(queue)
        except NotFound:
            print_error(f"queue {queue} does not exist yet; dead letters are kept until it is created")


async def open_existing(client: Client, kind: Kind, name: str) -> Queue | Topic:
    """Open an existing queue or topic. Raises NotFound or WrongKind."""
    item = await client._open_existing(name)
    actual_kind = "queue" if isinstance(item, Queue) else "topic"
    if actual_kind != kind:
        raise WrongKind(f"{name} is a {actual_kind}, not a {kind}; use: plait {actual_kind} ...")
    return item


def _is_replicated(description: Description) -> bool:
    partitions = description.details.get("partitions_detail", [])
    return any(len(partition.get("replicas") or ()) > 1 for partition in partitions)


async def _add_consumers(client: Client, queues: Sequence[Description]) -> None:
    """Fill in the queues' consumer counts from `Client.overview`.

    `Client.list` may report a follower's figures, and only a leader knows its consumers.
    """
    try:
        consumers = {row["name"]: row["consumers"] for row in await client.overview("queue")}
    except PlaitError:  # the list is still useful without the counts
        return
    for queue in queues:
        # Every consumer attaches to all partitions, so the queue's count is also that of each partition.
        for partition in queue.details.get("partitions_detail", []):
            if consumers.get(queue.name) and not partition.get("consumers"):
                partition["consumers"] = consumers[queue.name]


def _row(description: Description) -> dict[str, Any]:
    details = _partition_rows(description)
    row = {"name": description.name, "partitions": description.partitions}
    if any(partition["failure"] for partition in details):
        return row | {"records": warnings.DAMAGED, "backlog": warnings.DAMAGED}
    if not all(partition["replicas"] for partition in details):
        # The connected node has no replica of some partition. It lists no replicas for it, and zeros as figures.
        return row | {"records": "unknown", "backlog": "unknown"}
    return row | {
        "records": sum(partition["end"] - partition["start"] for partition in details),
        "backlog": sum(partition["backlog_records"] for partition in details),
        "bytes": sum(partition["backlog_bytes"] for partition in details),
        "leased": sum(partition["leased"] for partition in details),
        # every consumer attaches to all partitions
        "consumers": max((partition.get("consumers", 0) for partition in details), default=0),
    }


def _partition_columns(kind: Kind, description: Description) -> list[str]:
    columns = list(PARTITION_COLUMNS[kind])
    # A partition's home is the host near its clients, where it should be led.
    if "homes" in description.details:
        columns.insert(columns.index("leader") + 1, "home")
    return columns


def _partition_rows(description: Description) -> list[dict[str, Any]]:
    """Return a table row for each partition, without the figures of damaged and unavailable ones."""
    homes = dict(enumerate(description.details.get("homes", ())))
    rows = []
    for partition in description.details.get("partitions_detail", []):
        row = dict(partition)
        row["home"] = homes.get(partition["partition"]) or None
        if partition.get("failure"):
            row |= _DAMAGED_FIGURES
        if partition["partition"] in description.unavailable:
            row |= _UNKNOWN_FIGURES
        row["failure"] = partition.get("failure") or None
        row["replicas"] = _nodes(partition.get("replicas"))
        row["caught_up"] = _nodes(partition.get("caught_up"))
        rows.append(row)
    return rows


def _pending_dead_letters(description: Description) -> list[str]:
    """Describe dead letters that have not reached the dead-letter queue, one line per cause of delay."""
    waiting: Counter[str] = Counter()  # by the problem that blocks them, which is "" if there is none
    for partition in description.details.get("partitions_detail", []):
        waiting[partition.get("dead_letters_problem", "")] += partition.get("dead_letters", 0)
    target = description.settings.get("dead_letter") or "the queues of its dead-letter exchange"
    return [
        f"{plural(count, 'dead letter')} in flight to {target}" + (f", blocked: {problem}" if problem else "")
        for problem, count in sorted(waiting.items())
        if count
    ]


def _nodes(nodes: Sequence[int] | None) -> str | None:
    """Format node IDs as "1,2,3"."""
    return ",".join(str(node) for node in nodes) if nodes else None


def _subscription_row(subscription: Mapping[str, Any]) -> dict[str, Any]:
    lag = warnings.backlog_of(subscription)
    return {**subscription, "lag": lag, "discarded": format_discards(subscription.get("discarded", {}))}


def print_tenants(tenants: Sequence[Mapping[str, Any]]) -> None:
    """Print a fair queue's or subscription's busiest tenants, among which deliveries are shared out."""
    if tenants:
        labels = {"": "(none)", None: "(not read yet)"}
        rows = [{**row, "tenant": labels.get(row["tenant"], row["tenant"])} for row in tenants]
        print()
        print_table(rows, ("tenant", "ready", "leased"), "busiest tenants")


def format_discards(counts: Mapping[str, int]) -> str | None:
    """Format counts as "2 expired, 1 rejected"; None if there are none."""
    return ", ".join(f"{records} {reason}" for reason, records in sorted(counts.items())) or None


def parse_setting(text: str) -> tuple[str, Any]:
    """Parse NAME=VALUE, accepting units for durations and sizes. Raises ValueError."""
    key, equals, value = text.partition("=")
    if not equals or not key:
        raise ValueError(f"expected a setting as NAME=VALUE, got {text!r}")
    key = key.strip().replace("-", "_")
    if key in _DURATION_FLAGS:
        key += "_ms"
        if value.isdigit() and int(value) != 0:
            raise ValueError(f"{text} has no unit; write for example {value}s or {value}ms")
    if key.startswith("dead_letter"):  # a queue may be named 007 or yes
        return key, None if value == "none" else value
    try:
        return key, _parse_value(key, value)
    except ValueError as error:
        raise ValueError(f"invalid value {value!r} for {key}: {error}") from None


def _parse_value(key: str, text: str) -> Any:
    """Parse a number with or without a unit, a boolean or "none". Any other text is returned unchanged."""
    if is_none(text):
        return None
    if text.isascii() and text.isdigit():
        if int(text) >= 2**63:
            raise ValueError("the number is too large")
        return int(text)
    if key in RATE_LIMITS:
        return _parse_rate(text)
    if key.endswith("_ms"):
        return parse_duration_ms(text)
    if key.endswith(("_bytes", "_bytes_per_s")):
        return parse_size(text)
    return BOOLEANS.get(text.lower(), text)


def _parse_rate(text: str) -> float:
    with suppress(ValueError):
        if isfinite(rate := float(text)):
            return rate
    raise ValueError("write a number of messages per second, such as 20 or 0.5")


def format_setting(key: str, value: Any) -> str:
    """Format a setting's value in the syntax that `set` accepts. The texts of `_UNSET` are only for display."""
    if value is None:
        return _UNSET.get(key, "none")
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, Mapping):
        return json.dumps(value, ensure_ascii=False, default=str)
    if key.endswith("_ms"):
        return format_duration(value)
    return format_size(value) if key.endswith("_bytes") else str(value)


def _command(app: App, kind: Kind, name: str, text: str) -> Callable[[Callable[..., int]], None]:
    """Register a command whose first argument the shell completes with the names of one kind."""

    def register(function: Callable[..., int]) -> None:
        function.__annotations__["name"] = QueueName if kind == "queue" else TopicName
        app.command(function, name=name, help=text)

    return register


def add_commands(app: App, kind: Kind, *, listed: str, shown: str, example: str) -> None:
    """Register the shared commands on the queue or topic app. The keyword arguments are fragments of help text."""

    @app.command(name="list", help=f"List all {kind}s{listed}.")
    def list_(*, options: Options = DEFAULT_OPTIONS) -> int:
        return list_all(options, kind)

    @_command(app, kind, "describe", f"Show a {kind}'s {shown}.")
    def describe_(name: str, /, *, options: Options = DEFAULT_OPTIONS) -> int:
        """Describe a queue or topic.

        Parameters
        ----------
        name
            Queue or topic name.
        """
        return describe(options, kind, name)

    @_command(app, kind, "resize", f"Add partitions to a {kind} or change its replication factor.")
    def resize_(
        name: str,
        /,
        *,
        partitions: int = 0,
        replicas: int = 0,
        options: Options = DEFAULT_OPTIONS,
    ) -> int:
        """Resize a queue or topic.

        Parameters
        ----------
        name
            Queue or topic name.
        partitions
            New partition count, which can only grow. Keys may map to different partitions afterwards.
        replicas
            New replication factor: the number of nodes that store each partition.
        """
        return resize(options, kind, name, partitions, replicas)

    @_command(app, kind, "set", f"Change a {kind}'s settings, for example: {example}.")
    def set_(
        name: str,
        /,
        *settings: str,
        dry_run: DryRun = False,
        options: Options = DEFAULT_OPTIONS,
    ) -> int:
        """Change the settings of a queue or topic.

        Parameters
        ----------
        name
            Queue or topic name.
        settings
            NAME=VALUE pairs, named as in `describe` or like the flags of `create`. Values may have units.
        """
        return change(options, kind, name, settings, dry_run)

    @_command(app, kind, "delete", f"Delete a {kind} and all its messages.")
    def delete_(name: str, /, *, dry_run: DryRun = False, options: Options = DEFAULT_OPTIONS) -> int:
        """Delete a queue or topic.

        Parameters
        ----------
        name
            Queue or topic name.
        """
        return delete(options, kind, name, dry_run)


def change(options: Options, kind: Kind, name: str, texts: Sequence[str], dry_run: bool) -> int:
    """Apply NAME=VALUE settings and print the new values."""
    try:
        settings = dict(parse_setting(text) for text in texts)
    except ValueError as error:
        return usage_error(str(error))
    if not settings:
        return usage_error("pass at least one setting as NAME=VALUE")

    async def work(client: Client) -> None:
        await open_existing(client, kind, name)
        if dry_run:
            await preview(client, options, Change(name=name, settings=settings))
            return
        description = await client.change(name, **settings)
        if options.json:
            print_json(description.details)
        else:
            summary = ", ".join(f"{key}={format_setting(key, description.settings[key])}" for key in settings)
            print_line(f"updated {kind} {name}: {summary}")
        await warn_missing_dead_letter_queue(client, settings.get("dead_letter"))

    return with_client(options, work)


@connected
async def pause(client: Client, options: Options, name: str, *, paused: bool) -> None:
    await open_existing(client, "queue", name)
    description = await client.change(name, paused=paused)
    if options.json:
        print_json(description.details)
    elif description.settings["paused"] == paused:
        print_line(f"{'paused' if paused else 'resumed'} queue {name}")
    else:  # the broker's warning names the policy
        print_line(f"queue {name} is still {'running' if paused else 'paused'}")
