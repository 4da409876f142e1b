"""What programs and operators do with queues and their messages: requests, and what their answers come to."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal

from plait.client.connection import Connection
from plait.wire.errors import NotFound, SettingInvalid, Unavailable
from plait.wire.kinds import CLAIM_RANGES_MAX, FEATURE_ID
from plait.wire.messages import Delete, Describe, Described, Listed, Nothing
from plait.wire.queue_admin import Claim, Purge, Redrive, Redrives

if TYPE_CHECKING:
    from plait.client.client import Description
    from plait.client.consumer import Attachment

CLAIM_RECORDS = 100
"""Default of the messages that a consumer takes over from others at once."""


REDRIVE_LOOK_S = 0.1
"""Time between two looks at how far a redrive is."""


@dataclass(frozen=True, slots=True)
class Redriven:
    """How far a redrive of a dead-letter queue is."""

    state: Literal["running", "done", "stopped", "none"]
    """"none": the queue has had none."""
    moved: int
    """Messages that have arrived."""
    waiting: Mapping[str, int]
    """By target, messages that were taken and have not arrived."""
    stayed: Mapping[str, int]
    """Messages that have nowhere to go, by why that is so."""
    problem: str
    """Why it does not go on now; "": it does."""


async def delete(connection: Connection, name: str) -> None:
    """See Client.delete. Sent again, it spares what was made under the same name in between: it says which one."""
    if not _tells_apart(connection):  # an older broker: it has only the name, so it is asked once
        await connection.request(lambda: Delete(0, name), Nothing, again=False)
        return
    found = await connection.request(lambda: Describe(0, name, _tells_apart(connection)), Described)
    with suppress(NotFound):  # gone since it was found: an earlier try, whose answer was lost, has done it
        await connection.request(lambda: Delete(0, name, _only(connection, found.description)), Nothing)


def _tells_apart(connection: Connection) -> bool:
    """The broker knows what was made later under the same name by its id."""
    return connection.welcome is not None and connection.welcome.has(FEATURE_ID)


def _only(connection: Connection, found: Mapping[str, Any]) -> int:
    """The id of what was found, for a request that is sent again. Raises Unavailable."""
    if not _tells_apart(connection):
        raise Unavailable(
            f"Another broker answers now, of an older version, which might take a later {found['name']!r} for "
            "this one; nothing was done. Try again."
        )
    return int(found["id"])


async def begin_redrive(
    connection: Connection, queue: str, to: str | None, from_: str | None, limit: int | None
) -> Redriven:
    """See Queue.redrive."""
    if limit is not None and limit < 1:
        raise SettingInvalid(f"limit is at least 1, not {limit}.")
    token = f"{connection.outside.random.getrandbits(128):032x}"
    asked = queue, token, to or "", from_ or "", limit or 0
    return _redriven((await connection.request(lambda: Redrive(0, *asked), Listed)).items)


async def redrive_status(connection: Connection, queue: str, stop: bool) -> Redriven:
    """See Queue.redriven."""
    return _redriven((await connection.request(lambda: Redrives(0, queue, stop), Listed)).items)


def _redriven(partitions: Sequence[Mapping[str, Any]]) -> Redriven:
    """All partitions together."""
    waiting: Counter[str] = Counter()
    stayed: Counter[str] = Counter()
    for each in partitions:
        waiting.update(each["waiting"])
        stayed.update(each["stayed"])
    states = [each["state"] for each in partitions]
    state = next((word for word in ("running", "stopped", "done") if word in states), "none")
    problem = next((each["problem"] for each in partitions if each["problem"]), "")
    moved = sum(each["moved"] for each in partitions)
    return Redriven(state, moved, dict(waiting), dict(stayed), problem)  # type: ignore[arg-type]  # one of the words


async def purge(connection: Connection, queue: Description, leased: bool) -> int:
    """See Queue.purge. Sent again, it removes nothing that was published in between: it says up to where, and of
    which queue."""
    before = [(each["partition"], each["end"]) for each in queue.details["partitions_detail"]]
    tells_apart = _tells_apart(connection)

    def only_this() -> Purge:
        return Purge(0, queue.name, before, leased, _only(connection, queue.details) if tells_apart else 0)

    done = await connection.request(only_this, Described, again=tells_apart)
    return int(done.description["records"])


async def claim(
    attachment: Attachment,
    partitions: int,
    places: Sequence[tuple[int, int]] | None,
    idle_s: float,
    limit: int,
    counts: bool,
) -> list[tuple[int, int]]:
    """See Consumer.claim: one partition after the other, until there are enough."""
    claimed: list[tuple[int, int]] = []
    for partition, ranges in _portions(partitions, places):
        while len(claimed) < limit:
            left = limit - len(claimed)
            done = await attachment.connection.request(
                lambda partition=partition, ranges=ranges, left=left: Claim(  # type: ignore[misc]  # bound now
                    0, attachment.tag, partition, ranges, round(idle_s * 1_000), left, counts
                ),
                Described,
            )
            found = [
                (partition, offset)
                for first, last in done.description["ranges"]
                for offset in range(first, last + 1)
            ]
            claimed += found
            if not found or ranges:
                break
    return claimed


def _portions(
    partitions: int, places: Sequence[tuple[int, int]] | None
) -> list[tuple[int, list[tuple[int, int]]]]:
    """By partition, the ranges to ask for, as many as fit into a request; none where anything will do."""
    if places is None:
        return [(partition, []) for partition in range(partitions)]
    portions: list[tuple[int, list[tuple[int, int]]]] = []
    for partition, offset in sorted(places):
        if not portions or portions[-1][0] != partition or len(portions[-1][1]) == CLAIM_RANGES_MAX:
            portions.append((partition, []))
        portions[-1][1].append((offset, offset))
    return portions
