"""`plait mirror finish`: asks the running mirrors, through the catalogue, and waits for their answer.

Finishing is the cutover: the copy ends, and Plait opens the topics to publishers. The request is stored with each
mirrored queue or topic in the catalogue, Plait's replicated metadata, which the mirrors poll. A name's stage is
"following" while it is copied, "opening" once the finish is decided, and then "finished".
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable

from plait.common.plural import plural
from plait.tools.mirror.cluster import PlaitCluster, in_parts
from plait.tools.mirror.context import matches
from plait.tools.mirror.link import MirrorError
from plait.tools.mirror.reporter import STOPPED
from plait.wire.errors import BadRequest, NotFound
from plait.wire.mirror.operations import Finish, Listing, ListMirrors, Update
from plait.wire.mirror.registry import PATTERNS_MAX, FinishRequest, Mirrored, RequestFinish

POLL_S = 0.1
ANSWER_S = 120.0
FORCED_ANSWER_S = 15.0
OUTAGE_S = 3.0
"""Time for a mirror to report that it has reconnected."""
_ADVICE = "Try again once that has changed; `plait mirror finish --force` would give up whatever is not copied"


def _qualified(plait: PlaitCluster, patterns: list[str]) -> list[str]:
    prefix = f"{plait.namespace}." if plait.namespace else ""
    return [prefix + pattern for pattern in patterns or ["*"]]


def _matching(plait: PlaitCluster, names: list[Mirrored], patterns: list[str]) -> list[Mirrored]:
    qualified = _qualified(plait, patterns)
    return [mirrored for mirrored in names if any(matches(mirrored.name, pattern) for pattern in qualified)]


def select(plait: PlaitCluster, names: list[Mirrored], patterns: list[str]) -> list[Mirrored]:
    """Return the matching names. Raises NotFound if a pattern matches none."""
    for pattern in _qualified(plait, patterns):
        if patterns and not any(matches(mirrored.name, pattern) for mirrored in names):
            raise NotFound(f"{pattern!r} is not mirrored, or not yet; `plait mirror status` lists the names")
    return _matching(plait, names, patterns)


def finish(
    plait: PlaitCluster, patterns: list[str], quiet_ms: int, force: bool, warn: Callable[[str], None]
) -> list[str]:
    """Cut over the matching names, once their source has not changed for `quiet_ms`.

    Return the names that were finished. Raises MirrorError if a mirror refuses.
    """
    before = plait.mirrored()
    chosen = select(plait, list(before.values()), patterns)
    if not chosen:
        raise NotFound("nothing is mirrored; start with `plait mirror from URL`")
    if not patterns:
        _check_one_direction(chosen)
    if not force:
        _check_being_mirrored(plait, chosen, patterns)
    # Complete any finish that was decided earlier, and then interrupted.
    _finish_directly(plait, [mirrored for mirrored in chosen if mirrored.stage == "opening"])
    names = [mirrored.name for mirrored in chosen if mirrored.stage == "following"]
    # A pattern that is not an exact name goes into the request, to cover names that the mirrors find later.
    wildcards = tuple(pattern for pattern in _qualified(plait, patterns) if pattern not in before)
    if len(wildcards) > PATTERNS_MAX:
        raise BadRequest(f"give at most {PATTERNS_MAX} patterns at a time")
    request = FinishRequest(secrets.token_hex(8), len(names), quiet_ms, force, wildcards)
    # Ctrl-C withdraws the request. It cancels this connection, so the hook is given a new one.
    plait.on_interrupt = lambda reconnected: _ask(reconnected, names, request=None)
    _ask(plait, names, request)
    unanswered, reason = _wait(plait, patterns, request)
    if unanswered and force:
        warn(f"{reason}, so the last messages and consumers' positions may be missing")
        _finish_directly(plait, unanswered)
    elif unanswered:
        _ask(plait, names, request=None)  # withdraw it
        if finished := _finished_since(plait, patterns, before):
            warn(f"finished only {plural(len(finished), 'name')}; `plait mirror status` shows which")
        others = f" and {len(unanswered) - 1:,} more" if len(unanswered) > 1 else ""
        raise MirrorError(f"cannot finish {unanswered[0].name}{others}. {reason}. {_ADVICE}")
    finished = _finished_since(plait, patterns, before)
    if names and not finished:
        raise MirrorError(f"nothing was finished, because {names[0]} has expired or was deleted meanwhile")
    return finished


def _check_being_mirrored(plait: PlaitCluster, chosen: list[Mirrored], patterns: list[str]) -> None:
    """Refuse a pattern whose names are all finished.

    They keep the record of their last move while the next mirror is starting, has failed, or has refused them. So
    that record does not prove that the move which the operator means is complete.
    """
    for pattern in patterns or ["*"]:
        matching = _matching(plait, chosen, [pattern])
        if all(mirrored.stage == "finished" for mirrored in matching):
            route = matching[0].route
            raise MirrorError(
                f"no mirror is copying {pattern!r}; the move {route.direction} {route.url} is already finished. "
                "If you have started another mirror, see its output, and wait until `plait mirror status` shows it"
            )


def _check_one_direction(chosen: list[Mirrored]) -> None:
    """Refuse to finish everything while one application is moving in, and another's way back is kept current."""
    examples = {mirrored.route.direction: mirrored.name for mirrored in chosen if mirrored.stage == "following"}
    if len(examples) > 1:
        raise MirrorError(
            f"{examples['from']} is mirrored to Plait, and {examples['to']} back. Nothing was finished; "
            "give the names or patterns to finish, or '*' for all"
        )


def _finished_since(plait: PlaitCluster, patterns: list[str], before: dict[str, Mirrored]) -> list[str]:
    """Return the matching names that are finished now, except those that already were in `before`."""
    chosen = _matching(plait, list(plait.mirrored().values()), patterns)
    return [now.name for now in chosen if now.stage == "finished" and now != before.get(now.name)]


def _ask(plait: PlaitCluster, names: list[str], request: FinishRequest | None) -> None:
    """Store the request with each name. None withdraws it."""
    for part in in_parts(names):
        plait.run(Update(RequestFinish(part, request)))


def _finish_directly(plait: PlaitCluster, names: list[Mirrored]) -> None:
    """Finish the names without asking their mirrors."""
    for part in in_parts(names):
        plait.run(Finish({mirrored.name: mirrored.epoch for mirrored in part}))


def _wait(plait: PlaitCluster, patterns: list[str], request: FinishRequest) -> tuple[list[Mirrored], str]:
    """Wait until each name is finished or cannot be. Return the unfinished ones, and the reason.

    The patterns are matched again at each poll, because the mirrors may claim further names meanwhile.
    """
    patience_s = FORCED_ANSWER_S if request.force else ANSWER_S + 2 * request.quiet_ms / 1_000
    began_s = time.monotonic()
    while True:
        listing = plait.run(ListMirrors())
        waited_s = time.monotonic() - began_s
        chosen = _matching(plait, listing.names or [], patterns)
        refusals = {mirrored.run: mirrored.refusal for mirrored in chosen if mirrored.request == request}
        left = [mirrored for mirrored in chosen if mirrored.stage != "finished"]
        reasons = [_why_not(mirrored, listing, refusals, waited_s) for mirrored in left]
        # Without force, the other mirrors wait for the one that has a reason, so the request has failed.
        has_failed = any(reasons) and not request.force
        if has_failed or all(reasons):  # `all` is also true if no name remains
            return left, "; ".join(dict.fromkeys(filter(None, reasons)))
        if waited_s > patience_s:
            return left, f"The mirror did not answer within {patience_s:g} s"
        time.sleep(POLL_S)


def _why_not(name: Mirrored, listing: Listing, refusals: dict[str, str], waited_s: float) -> str:
    """Return why a name will not be finished, or "" if its mirror may still do it.

    `refusals` has an entry for each run (a mirror's connection) that was asked: its refusal, or "" if it has none.
    """
    mirror = f"The mirror {name.route.direction} {name.route.url}"
    if name.problem and name.run in listing.stopped_runs:  # a mirror does not claim a failed name again
        return f"{name.name}: {name.problem}"
    if name.run in listing.stopped_runs:
        return f"{mirror} is not running"
    if name.run in listing.outages and waited_s > OUTAGE_S:
        outage = listing.outages[name.run]
        return f"{mirror} is not running ({outage})" if outage.startswith(STOPPED) else f"{mirror} is {outage}"
    if name.run not in refusals:
        return f"{mirror} was restarted, or got another request"
    return refusals[name.run]
