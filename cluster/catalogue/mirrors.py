"""Which queues and topics `plait mirror` copies, and the progress of each.

A name has one mirror at a time. Its direction changes only after it is finished, so messages cannot loop.

- A *run* is one execution of `plait mirror`. It claims each name that it copies, and its reports are heartbeats.
- A name's *epoch* grows with each run that claims it.
- A *route* is the direction ("from" or "to" the other broker), protocol and URL of the copying.
- A name's *stage* is "following" while it is copied, "opening" once the cutover is decided, and then "finished".
  `plait mirror finish` requests the cutover, which the run may refuse.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from msgspec import Struct, msgpack
from msgspec.structs import replace

from cluster.catalogue.topics import Topics
from plait.wire.errors import InUse, NotFound
from plait.wire.mirror.registry import (
    SILENT_MS,
    Advance,
    Change,
    Claim,
    Heartbeat,
    Mirrored,
    MirrorStatus,
    RefuseFinish,
    Report,
    RequestFinish,
    Route,
)

_CHANGES: msgpack.Decoder[Change] = msgpack.Decoder(Change)


class Mirrors(Struct):
    """The table of mirrored names. Only the catalogue modifies it."""

    names: dict[str, Mirrored] = {}
    heartbeats: dict[str, Heartbeat] = {}
    """Maps each run to its latest heartbeat."""

    def apply(self, encoded: bytes, topics: Topics, next_version: int, now_ms: int) -> bool:
        """Apply a change, and return whether it gives the catalogue (the cluster's metadata) a new version.

        That version, `next_version`, is also a claim's epoch. Raises InUse or NotFound, and then changes nothing.
        """
        change = _CHANGES.decode(encoded)
        match change:
            case Claim():
                if topics.get(change.name) is None:
                    raise NotFound(f"{change.name} was deleted in Plait")
                self._claim(change, next_version, now_ms)
            case Report():
                self._report(change, now_ms)
                return False
            case RequestFinish():
                for mirrored in self._in_following_stage(change.names):
                    self.names[mirrored.name] = replace(mirrored, request=change.request, refusal="")
            case RefuseFinish():
                for mirrored in self._in_following_stage(change.names):
                    if mirrored.request is not None and mirrored.request.id == change.request_id:
                        self.names[mirrored.name] = replace(mirrored, refusal=change.reason)
            case Advance():
                self._advance(change)
        return True

    def _in_following_stage(self, names: Iterable[str]) -> list[Mirrored]:
        known = (self.names[name] for name in names if name in self.names)
        return [mirrored for mirrored in known if mirrored.stage == "following"]

    def _claim(self, claim: Claim, epoch: int, now_ms: int) -> None:
        """Give a name to a run. With `claim.replaces`, the run takes over from that earlier run."""
        old = self.names.get(claim.name)
        if old is not None and old.run == claim.run:  # a retry
            self.check_run(claim.name, claim.run)  # raises if the name has left the stage "following" since
            return
        if claim.replaces:
            new = replace(self.check_run(claim.name, claim.replaces), run=claim.run, epoch=epoch)
        else:
            self.check_route(claim)
            new = Mirrored(claim.name, claim.route, claim.run, epoch, claim.identity)
        self.names[claim.name] = new
        if claim.run not in self.heartbeats:  # a new run: also forget the runs that hold no name any more
            runs_with_names = {mirrored.run for mirrored in self.names.values()}
            self.heartbeats = {run: beat for run, beat in self.heartbeats.items() if run in runs_with_names}
            self.heartbeats[claim.run] = Heartbeat(now_ms)

    def check_route(self, claim: Claim) -> None:
        """Raise InUse if a name's unfinished mirror has another direction or protocol, or is being finished.

        The URL may differ, because a broker can have several addresses.
        """
        old = self.names.get(claim.name)
        if old is None or old.stage == "finished":
            return
        is_compatible = (old.route.direction, old.route.protocol) == (claim.route.direction, claim.route.protocol)
        if not is_compatible or old.stage == "opening":
            raise InUse(
                f"{claim.name} is still mirrored {old.route.direction} {old.route.url}; "
                "run `plait mirror finish` first"
            )

    def check_run(self, name: str, run: str) -> Mirrored:
        """Raise InUse unless `run` may copy the name."""
        mirrored = self.names.get(name)
        if mirrored is None or mirrored.run != run or mirrored.stage != "following":
            raise InUse(f"{name} was finished, deleted or taken over by another mirror")
        return mirrored

    def _report(self, report: Report, now_ms: int) -> None:
        if report.run in self.heartbeats:
            self.heartbeats[report.run] = Heartbeat(now_ms, report.problem, report.is_connected)
        for progress in report.changed:
            mirrored = self.names.get(progress.name)
            if mirrored is not None and mirrored.run == report.run and mirrored.stage == "following":
                self.names[mirrored.name] = replace(mirrored, lag=progress.lag, problem=progress.problem)

    def _advance(self, change: Advance) -> None:
        """Move names to a later stage: all of them, or none if one has changed hands."""
        for name, epoch in change.epochs.items():
            if name not in self.names or self.names[name].epoch != epoch:
                raise InUse(f"{name} was deleted or taken over by another mirror; it was not finished")
        for name in change.epochs:
            if self.names[name].stage != "finished":
                self.names[name] = replace(self.names[name], stage=change.stage, lag=None, problem="")

    def stopped_runs(self, now_ms: int) -> list[str]:
        return [run for run, beat in self.heartbeats.items() if now_ms - beat.time_ms > SILENT_MS]

    def outages(self) -> dict[str, str]:
        return {run: beat.problem for run, beat in self.heartbeats.items() if not beat.is_connected}

    def problems(self) -> dict[str, str]:
        return {run: beat.problem for run, beat in self.heartbeats.items() if beat.problem}

    def describe(self, now_ms: int) -> list[MirrorStatus]:
        by_route: dict[Route, list[Mirrored]] = defaultdict(list)
        for mirrored in self.names.values():
            if mirrored.stage != "finished":
                by_route[mirrored.route].append(mirrored)
        return [self._describe(route, names, now_ms) for route, names in by_route.items()]

    def _describe(self, route: Route, mirrored_names: list[Mirrored], now_ms: int) -> MirrorStatus:
        beats = [self.heartbeats[run] for run in sorted({mirrored.run for mirrored in mirrored_names})]
        age_ms = max(0, now_ms - min(beat.time_ms for beat in beats))
        problems = [f"{mirrored.name}: {mirrored.problem}" for mirrored in mirrored_names if mirrored.problem]
        if age_ms > SILENT_MS:
            problems.append("the mirror is not running")
        problems += [beat.problem for beat in beats if beat.problem]
        if all(mirrored.lag is None for mirrored in mirrored_names):
            problems.append("its lag is not known yet")
        lag = sum(mirrored.lag or 0 for mirrored in mirrored_names)
        is_reporting = age_ms <= SILENT_MS and not any(beat.problem for beat in beats)
        is_lag_known = is_reporting and all(mirrored.lag is not None for mirrored in mirrored_names)
        problem = problems[0] if problems else ""
        return MirrorStatus(route.direction, route.url, len(mirrored_names), lag, age_ms, problem, is_lag_known)

    def to_sections(self) -> dict[str, bytes]:
        """Encode the table for a snapshot. Each name's run has a heartbeat, so a table without any is empty."""
        return {"mirrors": msgpack.encode(self)} if self.heartbeats else {}

    @classmethod
    def from_section(cls, section: bytes | None) -> Mirrors:
        return cls() if section is None else msgpack.decode(section, type=cls)
