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
    if (request.value is None) != (request.to in ("earliest", "latest", "offsets")):
        raise BadRequest(f"a reset to {request.to} {'needs a' if request.value is None else 'takes no'} value")
    if request.to != "shift" and (request.value or 0) < 0:
        raise BadRequest(f"the {request.to} must not be negative, got {request.value}")
    if bool(request.offsets) != (request.to == "offsets"):
        raise BadRequest("a reset to offsets needs the list `offsets`, and no other takes it")
    exact: dict[str, dict[int, int]] = {}
    for given in request.offsets:
        exact.setdefault(given.topic, {})[given.partition] = given.offset
    topics = exact or ([request.topic] if request.topic else (await find_group(call, group))["topics"])
    plans = {topic: await _plan(call, group, topic, request, exact.get(topic, {})) for topic in topics}
    if not request.dry_run:
        await _require_empty(call, group)
        for topic, changes in plans.items():
            offsets = [(each.partition, each.offset) for each in changes]
            await call.broker.subscriptions.reset_offsets(topic, group, offsets)
    return OffsetChanges([each for changes in plans.values() for each in changes])


async def _require_empty(call: Call, group: str) -> None:
    """The coordinator would refuse too, in the words of a failed commit."""
    try:
        members = (await call.broker.groups.describe(group).wait()).members
    except NotFound:
        return
    if members:
        raise InUse(f"group {group!r:.300} has members, so nothing was changed; stop its consumers first")


async def _plan(
    call: Call, group: str, topic: str, request: ResetOffsets, exact: dict[int, int]
) -> list[OffsetChange]:
    count = (await call.find("topic", topic)).partitions
    numbers = sorted(set(exact or request.partitions)) or range(count)
    if numbers[-1] >= count:
        raise NotFound(f"{topic} has the partitions 0 to {count - 1}, not {numbers[-1]}")
    committed = dict(await call.broker.offsets.committed(group, topic).wait())
    if request.to == "shift" and (missing := [number for number in numbers if number not in committed]):
        raise BadRequest(
            f"group {group!r:.300} has no committed offset to shift in partitions {missing!s:.300} of {topic}; "
            "nothing was changed: name the topic and its other partitions, or reset to a time or an offset"
        )
    at = max(0, request.value or 0) if request.to == "time" else "start"
    changes = []
    for number, lookup in [(number, call.broker.reader.locate(topic, number, at)) for number in numbers]:
        found = await lookup.wait()
        value, current = request.value or 0, committed.get(number, 0)
        wanted = {"latest": found.end, "offset": value, "shift": current + value}.get(request.to, found.offset)
        offset = min(max(exact.get(number, wanted), found.start), found.end)
        changes.append(OffsetChange(topic, number, committed.get(number), offset, found.end - offset))
    return changes
