"""Queue administration requests: delete, purge, redrive and claim.

A retry must never delete more than the first attempt would have. So a delete or purge names the queue's id, and a
purge also names the offsets to stop at.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from plait.client.destination import Description
from plait.client.network.connection import Connection
from plait.client.network.metadata import look_up
from plait.wire.errors import NotFound, SettingInvalid, partial_purge_error
from plait.wire.native.features import CLAIM_RANGES_MAX, FEATURE_WORKERS
from plait.wire.native.requests.core import Delete, ListNames
from plait.wire.native.requests.queue_admin import Claim, Consumers, Overview, Purge, Redrive, Redrives
from plait.wire.native.responses import Described, Empty, Listed

CLAIM_RECORDS = 100
"""Default maximum number of messages that one `Consumer.claim` takes over."""
REDRIVE_POLL_S = 0.1
"""Polling interval while waiting for a redrive."""


@dataclass(frozen=True, slots=True)
class RedriveStatus:
    """The progress of a redrive, which moves messages out of a dead-letter queue for reprocessing."""

    state: Literal["running", "done", "stopped", "none"]
    """The state is "none" if the queue has never been redriven."""
    moved: int
    """The number of messages stored in their target queues."""
    waiting: Mapping[str, int]
    """Counts of messages selected but not yet moved, by target queue."""
    stayed: Mapping[str, int]
    """Counts of messages left behind for lack of a target, by reason."""
    problem: str
    """Why the redrive is blocked, or "" if it is not."""


async def delete(connection: Connection, name: str) -> None:
    """Delete a topic or queue by id, so that a retry cannot delete a newer one with the same name."""
    description = await look_up(connection, name)
    with suppress(NotFound):  # deleted by an earlier attempt whose response was lost
        await connection.request(lambda: Delete(name, description["id"]), Empty)


async def list_descriptions(connection: Connection, kind: str) -> list[dict[str, Any]]:
    """List the topics or queues page by page, because a long list does not fit in one frame."""
    by_name: dict[str, dict[str, Any]] = {}
    after_id = 0
    while True:
        items = (await connection.request(partial(ListNames, kind, after_id), Listed)).items
        if not items:
            return list(by_name.values())
        by_name |= {item["name"]: item for item in items}  # a name that was recreated meanwhile comes twice
        after_id = items[-1]["id"]


async def read_overview(connection: Connection, kind: str) -> list[dict[str, Any]]:
    rows: dict[tuple[str, str | None, str], dict[str, Any]] = {}
    offset = 0
    while True:
        page = (await connection.request(partial(Overview, kind, offset), Described)).description
        for row in page["rows"]:  # a row can come twice if the broker refreshes its figures between two pages
            rows[row["kind"], row["topic"], row["name"]] = row | {"time_ms": page["time_ms"]}
        offset += len(page["rows"])
        if not page["more"]:
            return list(rows.values())


@dataclass(frozen=True, slots=True)
class ClientConsumer:
    """A consumer of a queue or shared subscription, and its client."""

    source: str
    subscription: str
    client_name: str
    address: str
    ids: Sequence[str]
    """The values of `PendingRange.consumer` that stand for it."""


async def list_consumers(connection: Connection, name: str = "", subscription: str = "") -> list[ClientConsumer]:
    """List the consumers whose connections the user may see. Without `name`, list all, without their `ids`."""
    if not connection.supports(FEATURE_WORKERS):  # a broker of 0.5.0
        return []
    listed = await connection.request(partial(Consumers, name, subscription), Listed)
    return [
        ClientConsumer(row["source"], row["subscription"], row["client_name"], row["address"], row["ids"])
        for row in listed.items
    ]


async def begin_redrive(
    connection: Connection,
    queue: str,
    to: str | None,
    from_: str | None,
    limit: int | None,
    subscription: str | None = None,
) -> RedriveStatus:
    """Start moving messages out of a dead-letter queue. A random token makes retries idempotent."""
    if limit is not None and limit < 1:
        raise SettingInvalid(f"limit must be at least 1, got {limit}.")
    token = f"{connection.environment.random.getrandbits(128):032x}"
    arguments = queue, token, to or "", from_ or "", limit or 0, subscription or ""
    return _combine_statuses((await connection.request(lambda: Redrive(*arguments), Listed)).items)


async def redrive_status(connection: Connection, queue: str, stop: bool) -> RedriveStatus:
    """Return the progress of the latest redrive, stopping it first if `stop` is true."""
    return _combine_statuses((await connection.request(lambda: Redrives(queue, stop), Listed)).items)


def _combine_statuses(partitions: Sequence[Mapping[str, Any]]) -> RedriveStatus:
    """Sum the partitions' progress. The state is the first of running, stopped and done that any partition has."""
    waiting: Counter[str] = Counter()
    stayed: Counter[str] = Counter()
    for partition in partitions:
        waiting.update(partition["waiting"])
        stayed.update(partition["stayed"])
    states = [partition["state"] for partition in partitions]
    state = next((candidate for candidate in ("running", "stopped", "done") if candidate in states), "none")
    problem = next((partition["problem"] for partition in partitions if partition["problem"]), "")
    moved = sum(partition["moved"] for partition in partitions)
    return RedriveStatus(state, moved, dict(waiting), dict(stayed), problem)  # type: ignore[arg-type]  # a valid literal


async def purge(connection: Connection, queue: Description, leased: bool) -> int:
    """Purge messages below the end offsets in `queue`, so that a retry spares newer ones. Return the count.

    With `leased`, messages that consumers hold are purged too.
    """
    ends = ((partition["partition"], partition["end"]) for partition in queue.details["partitions_detail"])
    end_offsets = [(number, end) for number, end in ends if number not in queue.unavailable]
    response = await connection.request(
        lambda: Purge(queue.name, end_offsets, leased, queue.details["id"]), Described
    )
    records = int(response.description["records"])
    left_out = queue.unavailable
    if left_out:
        raise partial_purge_error(queue.name, left_out, records)
    return records


async def claim(
    connection: Connection,
    tag: int,
    partitions: int,
    positions: Sequence[tuple[int, int]] | None,
    idle_s: float,
    limit: int,
    counts: bool,
) -> list[tuple[int, int]]:
    """Take over up to `limit` messages leased to other consumers, and return their (partition, offset) pairs.

    `tag` identifies the claiming consumer. `positions` names the wanted (partition, offset) pairs, or is None for
    any messages. `counts` says whether the claim counts as a delivery.
    """
    claimed: list[tuple[int, int]] = []
    for partition, ranges in _claim_chunks(partitions, positions):
        while len(claimed) < limit:
            left = limit - len(claimed)
            request = partial(Claim, tag, partition, ranges, round(idle_s * 1_000), left, counts)
            response = await connection.request(request, Described)
            taken: list[tuple[int, int]] = []
            for first, last in response.description["ranges"]:
                taken += [(partition, offset) for offset in range(first, last + 1)]
            claimed += taken
            # One request is enough for given offsets. Without them, repeat until the partition yields no more.
            if ranges or not taken:
                break
    return claimed


def _claim_chunks(
    partitions: int, positions: Sequence[tuple[int, int]] | None
) -> list[tuple[int, list[tuple[int, int]]]]:
    """Split offsets into one (partition, ranges) pair per request. An empty range list matches any message."""
    if positions is None:
        return [(partition, []) for partition in range(partitions)]
    chunks: list[tuple[int, list[tuple[int, int]]]] = []
    by_partition: dict[int, list[tuple[int, int]]] = {}
    for partition, offset in sorted(positions):
        by_partition.setdefault(partition, []).append((offset, offset))
    for partition, ranges in by_partition.items():
        for start in range(0, len(ranges), CLAIM_RANGES_MAX):
            chunks.append((partition, ranges[start : start + CLAIM_RANGES_MAX]))
    return chunks
