"""Resets the committed offsets of a consumer group, or previews that."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from gateways.http.api.call import INTEGER_MAX, Call, Params
from gateways.http.api.groups import find_group
from plait.wire.errors import BadRequest, InUse, NotFound


class NewOffset(Params, frozen=True):
    topic: str
    partition: Annotated[int, Meta(ge=0)]
    offset: Annotated[int, Meta(ge=0)]


class ResetOffsets(Params, frozen=True):
    to: Literal["earliest", "latest", "time", "offset", "shift", "offsets"]
    value: Annotated[
        Annotated[int, Meta(ge=-INTEGER_MAX, le=INTEGER_MAX)] | None,
        Meta(description="The Unix time in milliseconds, the offset, or the shift, which is negative to go back."),
    ] = None
    topic: Annotated[str, Meta(description="By default, all of the group's topics.")] = ""
    partitions: Annotated[list[Annotated[int, Meta(ge=0)]], Meta(description="By default, all.")] = []  # noqa: RUF012
    # With `to="offsets"`, the caller gives each partition's new offset, typically as a dry run returned it.
    offsets: Annotated[list[NewOffset], Meta(description="For `offsets`: those of a preview.")] = []  # noqa: RUF012
    dry_run: Annotated[bool, Meta(description="Only preview the new offsets.")] = False


class OffsetChange(Struct, frozen=True):
    """`committed` is the offset before the reset, and `lag` the lag after it."""

    topic: str
    partition: int
    committed: int | None
    offset: int
    lag: int


class OffsetChanges(Struct, frozen=True):
    offsets: list[OffsetChange]


async def reset(call: Call, group: str) -> OffsetChanges:
    request = call.body(ResetOffsets)
    _check(request)
    exact: dict[str, dict[int, int]] = {}  # the given offsets by topic and partition
    for given in request.offsets:
        exact.setdefault(given.topic, {})[given.partition] = given.offset
    if exact:
        topics = list(exact)
    elif request.topic:
        topics = [request.topic]
    else:
        topics = (await find_group(call, group))["topics"]
    plans = {topic: await _plan(call, group, topic, request, exact.get(topic, {})) for topic in topics}
    if not request.dry_run:
        await _require_empty(call, group)
        for topic, changes in plans.items():
            offsets = [(change.partition, change.offset) for change in changes]
            await call.broker.subscriptions.reset_offsets(topic, group, offsets)
    return OffsetChanges([change for changes in plans.values() for change in changes])


def _check(request: ResetOffsets) -> None:
    needs_value = request.to in ("time", "offset", "shift")
    if needs_value and request.value is None:
        raise BadRequest(f"a reset to {request.to} needs a value")
    if not needs_value and request.value is not None:
        raise BadRequest(f"a reset to {request.to} takes no value")
    if request.to != "shift" and (request.value or 0) < 0:
        raise BadRequest(f"the {request.to} must not be negative, got {request.value}")
    needs_offsets = request.to == "offsets"
    if bool(request.offsets) != needs_offsets:
        raise BadRequest("a reset to offsets needs the list `offsets`, and no other takes it")


async def _require_empty(call: Call, group: str) -> None:
    """Raise InUse if the group has members. The coordinator would refuse too, but with a confusing error."""
    try:
        members = (await call.broker.groups.describe(group).wait()).members
    except NotFound:
        return
    if members:
        raise InUse(f"group {group!r:.300} has members, so nothing was changed; stop its consumers first")


async def _plan(
    call: Call, group: str, topic: str, request: ResetOffsets, exact: dict[int, int]
) -> list[OffsetChange]:
    """Compute one topic's new offsets, within each partition's bounds. `exact` has given offsets by partition."""
    count = (await call.find("topic", topic)).partitions
    requested = set(exact) if exact else set(request.partitions)
    numbers = sorted(requested) or range(count)  # by default, all partitions
    if numbers[-1] >= count:
        raise NotFound(f"{topic} has the partitions 0 to {count - 1}, not {numbers[-1]}")
    committed = dict(await call.broker.offsets.committed(group, topic).wait())
    missing = [number for number in numbers if number not in committed]
    if request.to == "shift" and missing:
        raise BadRequest(
            f"group {group!r:.300} has no committed offset to shift in partitions {missing!s:.300} of {topic}; "
            "nothing was changed: name the topic and its other partitions, or reset to a time or an offset"
        )
    value = request.value or 0
    # A lookup gives the partition's `start` and `end`, and the `offset` of the time or of the start.
    at = max(0, value) if request.to == "time" else "start"
    lookups = [(number, call.broker.reader.locate(topic, number, at)) for number in numbers]  # run concurrently
    changes = []
    for number, lookup in lookups:
        located = await lookup.wait()
        if number in exact:
            wanted = exact[number]
        elif request.to == "latest":
            wanted = located.end
        elif request.to == "offset":
            wanted = value
        elif request.to == "shift":
            wanted = committed.get(number, 0) + value
        else:  # "earliest" or "time"
            wanted = located.offset
        offset = min(max(wanted, located.start), located.end)
        changes.append(OffsetChange(topic, number, committed.get(number), offset, located.end - offset))
    return changes
