"""`plait mirror finish`: asks the running mirrors, through the catalogue, and waits for their answer."""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable

from plait.mirror.cluster import PlaitCluster, in_parts
from plait.mirror.context import matches
from plait.mirror.link import MirrorError
from plait.mirror_protocol.operations import Finish, ListMirrors, Update
from plait.mirror_protocol.registry import FinishRequest, Mirrored, RequestFinish
from plait.wire.errors import NotFound

POLL_S = 0.1
ANSWER_S = 120.0
FORCED_ANSWER_S = 15.0
_ADVICE = "--force finishes anyway, and leaves the rest at the source"


def select(plait: PlaitCluster, names: list[Mirrored], patterns: list[str]) -> list[Mirrored]:
    prefix = f"{plait.namespace}." if plait.namespace else ""
    chosen: dict[str, Mirrored] = {}
    for pattern in patterns or ["*"]:
        found = {each.name: each for each in names if matches(each.name, prefix + pattern)}
        if patterns and not found:
            raise NotFound(f"{pattern!r} is not mirrored; `plait mirror status` lists the names")
        chosen |= found
    return list(chosen.values())


def finish(
    plait: PlaitCluster, patterns: list[str], quiet_ms: int, force: bool, warn: Callable[[str], None]
) -> list[str]:
    """Return the names that were finished. Raises MirrorError if a mirror refuses."""
    chosen = select(plait, list(plait.mirrored().values()), patterns)
    if not chosen:
        raise NotFound("nothing is mirrored; start with `plait mirror from URL`")
    _open(plait, [each for each in chosen if each.stage == "opening"])
    names = [each.name for each in chosen if each.stage == "following"]
    request = FinishRequest(secrets.token_hex(8), len(names), quiet_ms, force, is_for_all=not patterns)
    _ask(plait, names, request)
    unanswered, reason = _wait(plait, set(names), request)
    if unanswered and force:
        warn(f"{reason}, so the last messages and consumers' positions may be missing")
        _open(plait, unanswered)
    elif unanswered:
        _ask(plait, names, None)
        raise MirrorError(f"{len(unanswered):,} of {len(names):,} not finished: {reason}. {_ADVICE}")
    return names


def _ask(plait: PlaitCluster, names: list[str], request: FinishRequest | None) -> None:
    for part in in_parts(names):
        plait.run(Update(RequestFinish(part, request)))


def _open(plait: PlaitCluster, names: list[Mirrored]) -> None:
    for part in in_parts(names):
        plait.run(Finish({each.name: each.epoch for each in part}))


def _wait(plait: PlaitCluster, names: set[str], request: FinishRequest) -> tuple[list[Mirrored], str]:
    """Return the names that are not finished, and why."""
    patience_s = FORCED_ANSWER_S if request.force else ANSWER_S + 2 * request.quiet_ms / 1_000
    deadline_s = time.monotonic() + patience_s
    while True:
        listing = plait.run(ListMirrors())
        left = [each for each in listing.names or () if each.name in names and each.stage != "finished"]
        reasons = [_why_not(each, request, listing.stopped_runs) for each in left]
        if all(reasons):
            return left, "; ".join(dict.fromkeys(reasons))
        if time.monotonic() > deadline_s:
            return left, f"the mirror did not answer within {patience_s:g} s"
        time.sleep(POLL_S)


def _why_not(name: Mirrored, request: FinishRequest, stopped_runs: list[str]) -> str:
    if name.run in stopped_runs:
        return f"the mirror {name.route.direction} {name.route.url} is not running"
    if name.request != request:
        return "the mirror was restarted, or another request came in between"
    return name.refusal
