"""A chaos run: broker processes under load and faults, with the guarantees checked after every round.

    round:  start clients ──> faults ──> heal ──> check ──> delete topic and queue ──> next round

`scripts/chaos` runs it, and test_chaos.py is a short version. See tests/chaos/README.md.
"""

from __future__ import annotations

import argparse
import itertools
import math
import os
import random
import shutil
import signal
import sys
import tempfile
import traceback
from collections.abc import Awaitable, Callable, Hashable, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from random import Random

import trio

from tests.chaos.archive_load import ArchiveLoad
from tests.chaos.boxes import BoxFailed
from tests.chaos.cloud import profiles
from tests.chaos.cloud.c_programs import can_compile
from tests.chaos.events import Events
from tests.chaos.faults import Kind, possible
from tests.chaos.fleet import SERVICE_S, Fleet
from tests.chaos.judging import Judge, remove, replicas_are_equal
from tests.chaos.load import Round
from tests.chaos.planned.campaign import Campaign
from tests.chaos.planned.programs import PROGRAMS
from tests.chaos.production.fleet import ProductionFleet
from tests.chaos.production.procedures import PROCEDURES
from tests.chaos.report import QUIET, Locality, Report
from tests.chaos.reservations import NotNow
from tests.chaos.spread import until_spread
from tests.chaos.zone_faults import GROWTH, ZONE_LOSSES

ROUND_FAULTS = 25
"""Faults between two checks."""
ROUND_S = 120.0
"""A longer round starts no more faults. Its consumers fall behind on purpose, and the check must drain that."""
DISTANT_ROUND_S = 60.0
"""The same for round trips above DISTANT_MS, where draining takes almost as long as the round."""
DISTANT_MS = 10
POLL_S = 0.02
CALM_S_MAX = 0.5
"""Longest pause between two faults."""
QUIET_S = 2.0
"""Duration of the fault-free baseline measurement in each round."""
TWO_PERCENT = 20
"""Percentage of faults that overlap with a second one."""
TWO = "two at once"
"""Label for overlapping faults in the outage report."""
FAULT_S = 25.0
"""Time budget per fault."""


class Chaos:
    """One run."""

    def __init__(
        self,
        folder: Path,
        *,
        faults: int,
        nodes: int,
        seed: int,
        shards: int = 1,
        kinds: Sequence[str] = (),
        quiet: bool = False,
        round_faults: int = ROUND_FAULTS,
        minutes: float = math.inf,
        archive: bool = False,
        grows: bool = False,
        production: bool = False,
        profile: profiles.Profile = profiles.NO_DELAYS,
    ) -> None:
        """`kinds`: only these, in this order, one after the other; else at random. After so many minutes no more
        round is begun."""
        self._folder = folder
        self._grows = grows
        self._production = production
        self._required = [GROWTH, *ZONE_LOSSES] if grows else []
        if production and not kinds:
            self._required = Random(seed).sample(PROCEDURES, len(PROCEDURES))
        """The faults that must still come before any other."""
        self._faults = max(faults, len(self._required))
        self._nodes = nodes
        self._shards = shards
        self._seed = seed
        self._kinds = itertools.cycle(kinds) if kinds else None
        self._quiet = quiet
        self._round_faults = round_faults
        self._minutes = minutes
        self._archive = archive
        self._profile = profile
        self._round_s = DISTANT_ROUND_S if profile.round_trip_ms > DISTANT_MS else ROUND_S
        self._budget = trio.CancelScope()
        self._random = Random(seed)
        self._struck = 0

    async def run(self) -> Report:
        """Run all rounds and report any violations."""
        events = Events(self._folder / "events.txt", self._quiet)
        self.report = Report(self._seed, self._nodes, events)
        fleet = self._fleet = (ProductionFleet if self._production else Fleet)(
            self._folder, self._nodes, self._random, events, self._shards, self._profile, self._grows
        )
        self._possible, self.report.skipped = possible(fleet)
        if self._grows:
            self._possible += ZONE_LOSSES
        if self._production:
            self._possible += PROCEDURES
        if fleet.has_racks:
            self.report.locality = Locality()
        archive, servers = ArchiveLoad(self._folder, fleet) if self._archive else None, ExitStack()
        try:
            if archive:
                servers.enter_context(archive.minio)
                self._possible += archive.kinds
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._end_early, nursery.cancel_scope)
                await fleet.start(nursery)
                events.say(f"{self._nodes} nodes are up")
                archived = await nursery.start(archive.run) if archive else trio.CancelScope()
                while self._struck < self._faults:
                    await self._round()
                    if events.now_s > self._minutes * 60 and not self._required:
                        break
                archived.cancel()
                if self._grows:
                    await until_spread(fleet)
                await fleet.check_at_end()
                await replicas_are_equal(fleet)
                nursery.cancel_scope.cancel()
            if archive and not events.broken:
                await archive.check()
        except* Exception as group:  # still report the findings so far
            for error in _causes(group):
                events.violation(str(error) if isinstance(error, BoxFailed) else _told(error))
        finally:
            self._look_into_logs()
            fleet.close()
            servers.close()
            self.report.nodes = len(fleet.permanent)
            self.report.seconds = events.now_s
            events.close()
        return self.report

    async def _end_early(self, scope: trio.CancelScope) -> None:
        self._budget.deadline = trio.current_time() + 120 + FAULT_S * self._faults
        with self._budget:
            await self.report.events.ended.wait()
        if not self.report.events.broken:
            self.report.events.violation("the run takes too long")
        scope.cancel()

    async def _round(self) -> None:
        report, fleet, events = self.report, self._fleet, self.report.events
        report.rounds += 1
        fleet.begin_round()
        world = Round(
            report.rounds, self._seed, events, self._succeeded, fleet.has_racks, fleet.slowdown, fleet.access
        )
        hosts = fleet.client_hosts(report.rounds)
        partitions: list[Hashable] = list(world.partitions)
        report.outages.begin(partitions, trio.current_time())
        async with trio.open_nursery() as clients:
            world.start(clients, [box.native for box in hosts])
            world.amqp.start(clients, [box.amqp for box in hosts])
            world.kafka.start(clients, [box.kafka for box in hosts])
            world.transactions.start(clients, [box.kafka for box in hosts])
            world.sqs.start(clients, [box.sqs for box in hosts])
            world.redis.start(clients, [box.redis for box in hosts])
            world.tasks.start(clients, [box.native for box in hosts])
            await self._served(trio.current_time(), "the beginning of a round")
            await self._measure(QUIET, partial(trio.sleep, QUIET_S))
            until = min(self._faults, self._struck + self._round_faults)
            until_s = trio.current_time() + self._round_s
            while self._struck < until and trio.current_time() < until_s:
                await trio.sleep(self._random.uniform(0, CALM_S_MAX))
                await self._strike(until)
            events.say(f"{self._struck} faults; checking round {report.rounds}")
            await Judge(world, fleet.addresses, events).run()
            clients.cancel_scope.cancel()
        self._count(world)
        if self._struck < self._faults:
            await remove(world, fleet.addresses, events)

    def _count(self, world: Round) -> None:
        report = self.report
        values = len(world.topic.values) + len(world.queue.values)
        report.acknowledged += world.topic.acknowledged + world.queue.acknowledged
        report.amqp_confirmed += len(world.amqp.confirmed)
        report.kafka_confirmed += len(world.kafka.confirmed)
        report.kafka_transactions += world.transactions.ledger.commits
        report.sqs_confirmed += len(world.sqs.confirmed)
        report.redis_confirmed += len(world.redis.confirmed)
        report.jobs_ended += len(world.tasks.endings)
        report.processed += len(world.queue._done)
        report.operations += values + len(world.queue._done)
        if locality := report.locality:
            locality.moves = sum(box.locality_moves() for box in self._fleet.boxes)
            locality.kafka_follower_reads += sum(each.records for each in world.kafka.follower_reads.values())
            locality.sdk_follower_reads += sum(each.follower_reads for each in world.rack_tailers)

    # faults

    async def _strike(self, until: int) -> None:
        if self._required:
            await self._one(self._required.pop(0))
            return
        if self._kinds:
            names = {kind.name: kind for kind in self._possible}
            kind = names.get(next(self._kinds))
            if kind is None:
                self._struck += 1
                return
            await self._one(kind)
            return
        chosen = self._choose(alone=True)
        if chosen.alone or self._random.randrange(100) >= TWO_PERCENT or self._struck + 1 >= until:
            await self._one(chosen)
            return
        other = self._choose(alone=False)
        await self._measure(TWO, partial(self._two, chosen, other))

    def _choose(self, *, alone: bool) -> Kind:
        kinds = [kind for kind in self._possible if alone or not kind.alone]
        return self._random.choices(kinds, [kind.weight for kind in kinds])[0]

    async def _one(self, kind: Kind) -> None:
        await self._measure(kind.name, partial(self._done, kind))

    async def _two(self, first: Kind, second: Kind) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._done, first)
            await trio.sleep(self._random.uniform(0, 2.0))
            nursery.start_soon(self._done, second)

    async def _done(self, kind: Kind) -> None:
        events = self.report.events
        self._budget.deadline += kind.extra_s
        try:
            events.note("fault", kind.name)
            await kind.strike(self._fleet, Random(self._random.getrandbits(64)))
        except NotNow:
            events.note("fault", kind.name, "not now")
            return
        self._struck += 1
        events.faults[kind.name] += 1

    async def _measure(self, name: str, strike: Callable[[], Awaitable[None]]) -> None:
        """Inject a fault, wait for recovery and record the outage."""
        outages, events = self.report.outages, self.report.events
        before = self._struck
        window = outages.struck(name, trio.current_time())
        await strike()
        if name != QUIET and self._struck == before:
            outages.forget(window)
            return
        events.note("healed", name)
        await self._served(trio.current_time(), name)
        seconds = outages.over(window, trio.current_time())
        events.note("served", name, f"{seconds:.2f} s without service")
        if name != QUIET and self._struck // 5 > before // 5:
            events.say(f"{self._struck} of {self._faults} faults; {name}: {seconds:.2f} s without service")

    async def _served(self, since_s: float, behind: str) -> None:
        outages = self.report.outages
        with trio.move_on_after(SERVICE_S) as limit:
            while not outages.served_since(since_s):  # noqa: ASYNC110 - clients tell nobody
                await trio.sleep(POLL_S)
        if limit.cancelled_caught:
            self.report.events.violation(f"no service {SERVICE_S:g} s after {behind}: {outages.unserved(since_s)}")

    def _succeeded(self, partition: tuple[str, int]) -> None:
        self.report.outages.succeeded(partition, trio.current_time())

    def _look_into_logs(self) -> None:
        for box in self._fleet.boxes:
            for line in box.complaints()[:1]:
                self.report.events.violation(f"{box} logged an unexpected error: {line}")


def _causes(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _causes(inner)
    else:
        yield error


def _told(error: BaseException) -> str:
    return "".join(traceback.format_exception(error))


async def _run(chaos: Chaos | Campaign):
    """Run, cleaning up nodes and disks on SIGTERM or SIGINT."""
    async with trio.open_nursery() as nursery:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:

            async def interrupted() -> None:
                await anext(signals)
                raise KeyboardInterrupt

            nursery.start_soon(interrupted)
            report = await chaos.run()
            nursery.cancel_scope.cancel()
    return report


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        description="Inject random faults into a cluster under load, and check for lost and duplicated messages."
    )
    parser.add_argument("--faults", type=int, default=60, help="number of faults (default: 60)")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--nodes", type=int, default=3, help="initial nodes; one more joins later (default: 3)")
    size.add_argument("--grow", action="store_true", help="grow from 3 hosts to 9 in three zones, and lose zones")
    parser.add_argument("--shards", type=int, default=1, help="shards per node (default: 1)")
    parser.add_argument("--seed", type=int, default=None, help="seed for the choice of faults (default: random)")
    parser.add_argument("--kind", action="append", default=[], help="inject only this kind of fault; repeatable")
    parser.add_argument(
        "--minutes",
        type=float,
        default=math.inf,
        help="start no new round after this many minutes (default: no limit)",
    )
    parser.add_argument("--archive", action="store_true", help="archive and tier to MinIO; restore 20 checkpoints")
    parser.add_argument("--production", action="store_true", help="the manual's secured set-up and procedures")
    parser.add_argument("--keep", action="store_true", help="keep the logs and events of a successful run too")
    parser.add_argument("--planned", action="store_true", help="only planned events, and no tolerance for repeats")
    parser.add_argument("--moves", type=int, default=500, help="with --planned, leader moves (default: 500)")
    parser.add_argument(
        "--program",
        action="append",
        default=[],
        choices=PROGRAMS,
        help="with --planned, run only this; repeatable",
    )
    profiles.add_options(parser)
    return parser


def _run_planned(campaign: Campaign, folder: Path, keeps_logs: bool) -> int:
    good = trio.run(_run, campaign)
    print("\nall checks passed" if good else f"\nFAILED: nodes' logs and all events are in {folder}")
    if good and not keeps_logs:
        shutil.rmtree(folder)
    return 0 if good else 1


def main() -> int:
    """Run from the command line. Return 0 if no guarantee was violated."""
    parser = _parser()
    given = parser.parse_args()
    if given.production and (given.archive or given.grow or given.planned or sys.platform != "linux"):
        parser.error("--production needs Linux, and excludes --archive, --grow and --planned")
    profile = profiles.chosen(given)
    if profile != profiles.NO_DELAYS:
        if not can_compile():
            parser.error("--profile and --disk-mb-per-s need Linux and a C compiler")
        print(profile)
    seed = random.randrange(1 << 32) if given.seed is None else given.seed
    folder = Path(tempfile.mkdtemp(prefix="plait-chaos-"))
    if given.planned:
        print(f"seed {seed}, {given.moves} moves; logs and events: {folder}", flush=True)
        return _run_planned(Campaign(folder, given.moves, seed, profile, given.program), folder, given.keep)
    print(f"seed {seed}, {given.faults} faults, {given.nodes} nodes; logs and events: {folder}", flush=True)
    chaos = Chaos(
        folder,
        faults=given.faults,
        nodes=given.nodes,
        seed=seed,
        shards=given.shards,
        kinds=given.kind,
        minutes=given.minutes,
        archive=given.archive,
        grows=given.grow,
        production=given.production,
        profile=profile,
    )
    good = False
    try:
        report = trio.run(_run, chaos)
        good = report.good
        if not good:
            print("the last events:", *report.events.last, "", sep="\n")
        print(report.text())
        print("\nall checks passed" if good else f"\nFAILED: nodes' logs and all events are in {folder}")
    except* KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
    if good and not given.keep:
        with suppress(OSError):
            shutil.rmtree(folder)
    return 0 if good else 1


if __name__ == "__main__":
    os.environ.setdefault("PYTHONUNBUFFERED", "1")
    sys.exit(main())
