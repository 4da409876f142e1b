"""Mirrors on every node copy one source with gaps, and take the topic from each other. Publishers intrude."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import count
from random import Random

from plait.tools.mirror.records import Record, build_batches
from plait.wire.backup.operations import Cluster
from plait.wire.batch import encode_batch
from plait.wire.errors import PlaitError
from plait.wire.mirror import operations as ops
from plait.wire.mirror.registry import Claim, FinishRequest, Progress, Report, RequestFinish, Route
from tests.sim.cluster.gateways.workload import Client, Workload, surely, until

COPIED = "copied"
RETURNED = "returned"
ROUTES = {COPIED: Route("from", "kafka", "kafka://old"), RETURNED: Route("to", "kafka", "kafka://old")}
RETAINED = 200
OWN = b"own"


def operations_of(broker) -> Cluster:
    return Cluster(lambda data: broker.mirrors.run(ops.decode_operation(data)).wait())


def source_has(offset: int) -> bool:
    return offset % 50 < 35 and Random(offset).random() < 0.7


class Mirrors(Workload):
    clients_per_node = 1

    def __init__(self, world) -> None:
        super().__init__(world)
        self._log = self.declare(COPIED, {}, is_queue=False)
        self._log.on_record = self._check_record
        self._log.on_commands = lambda *_: self._check_gaps()
        self.declare(RETURNED, {}, is_queue=False)
        self._runs = count()
        self._epochs = dict.fromkeys(ROUTES, 0)
        """Of the latest confirmed claims."""
        self._confirmed_end = 0
        self._confirmed_step = 0
        self._checked_end = 0
        self._noted = 0
        """The highest epoch whose note was read back."""

    def _check_record(self, offset: int) -> None:
        value = self._log.values[-1]
        if value == OWN and self._log.state.mirror.is_finished:
            return
        if value != b"%d" % offset or [*filter(source_has, range(self._checked_end, offset + 1))] != [offset]:
            self.broken(f"{value!r} is at offset {offset}, after {self._checked_end}")
        self._checked_end = offset + 1

    def _check_gaps(self) -> None:
        state = self._log.state
        offsets = range(max(state.start_offset, state.mirror.copied_end - 60), state.mirror.copied_end)
        wrong = [offset for offset in offsets if state.stream.is_live(offset) != source_has(offset)]
        if wrong or state.compaction.end > state.next_offset:
            self.broken(f"the gaps differ from the source's at {wrong}, and end at {state.compaction.end}")

    async def prepare(self, broker) -> None:
        await self._claim(operations_of(broker), COPIED)
        self.is_prepared = True

    async def _claim(self, plait: Cluster, name: str) -> ops.Claimed:
        run = f"run-{next(self._runs)}"
        claimed = await plait.run(ops.ClaimName(Claim(name, ROUTES[name], run, "")))
        self._epochs[name] = max(self._epochs[name], claimed.epoch)
        await plait.run(ops.Update(Report(run, "", [Progress(name, 1, "")])))
        return claimed

    async def run(self, client: Client) -> None:
        await until(lambda: self.is_prepared)
        while not self.healed.is_set():
            with suppress(PlaitError):
                await client.random.choice((self._copy, self._plan, self._intrude, self._note))(client)
            await client.think()

    async def _copy(self, client: Client) -> None:
        plait = operations_of(client.broker)
        confirmed_end = self._confirmed_end
        claimed = await self._claim(plait, COPIED)
        position = claimed.partitions[0].end
        if position < confirmed_end:
            self.broken(f"a mirror continues at {position}, although {confirmed_end} was confirmed")
        for _ in range(8):
            end = position + client.random.randrange(1, 30)
            records = [Record(at, None, b"%d" % at, (), at) for at in filter(source_has, range(position, end))]
            batches = [*build_batches(records[:5]), *build_batches(records[5:])]
            page = ops.MirrorPage(COPIED, 0, claimed.epoch, position, end, max(0, end - RETAINED), batches)
            for _ in range(client.random.choice((1, 2))):
                await self._write(plait, ops.CopyRecords([page]), COPIED, claimed.epoch)
            position = end
            self._confirmed_end = max(self._confirmed_end, end)

    async def _plan(self, client: Client) -> None:
        plait = operations_of(client.broker)
        confirmed_step = self._confirmed_step
        claimed = await self._claim(plait, RETURNED)
        plan = claimed.partitions[0].plan or ops.ReturnPlan(0, 0, [], 0, 0)
        if plan.step < confirmed_step or plan.anchors != [(2 * at, at) for at in range(plan.step)]:
            self.broken(f"the way back has {plan}, after step {confirmed_step}")
        step = ops.ReturnPlan(plan.step + 1, 0, [(2 * plan.step, plan.step)], 2 * plan.step, plan.step + 1)
        await self._write(
            plait, ops.PlanReturn([ops.PlanStep(RETURNED, 0, claimed.epoch, step)]), RETURNED, claimed.epoch
        )
        self._confirmed_step = max(self._confirmed_step, step.step)

    async def _note(self, client: Client) -> None:
        """Only the latest run's groups are stored, and only the current request is approved."""
        plait = operations_of(client.broker)
        await self._claim(plait, RETURNED)
        record = next(each for each in (await plait.run(ops.ListMirrors())).names if each.name == RETURNED)
        noted = self._noted
        await plait.run(ops.NoteGroups(record.run, {RETURNED: {"epoch": str(record.epoch)}}))
        await plait.run(ops.NoteGroups("stale", {RETURNED: {"epoch": "-1"}}))
        found = int((await plait.run(ops.ReadGroups([RETURNED])))[RETURNED].get("epoch", 0))
        if found < noted:
            self.broken(f"the groups are those of epoch {found}, after those of {noted} were read")
        self._noted = max(self._noted, found)
        await plait.run(ops.Update(RequestFinish([RETURNED], FinishRequest(record.run, 1, 0, False, ()))))
        for request_id in (record.run, "withdrawn"):
            await plait.run(ops.Approve([RETURNED], request_id))
        if (await plait.run(ops.ListMirrors())).approvals.get(RETURNED) == "withdrawn":
            self.broken("a request that was never made is approved")

    async def _write(self, plait: Cluster, operation, name: str, epoch: int) -> None:
        is_fenced = self._epochs[name] > epoch
        (failure,) = await plait.run(operation)
        if failure is not None:
            raise failure.error()
        if is_fenced:
            self.broken(f"the mirror of {name} with epoch {epoch} has written after it was fenced")

    async def _intrude(self, client: Client) -> int:
        published = await client.broker.publisher.publish(COPIED, 0, encode_batch([OWN], 0), client.name).wait()
        return published.base_offset

    async def finish(self, client: Client) -> None:
        plait = operations_of(client.broker)
        await surely(client, partial(self._copy, client))
        await surely(client, partial(self._plan, client))
        await surely(client, partial(plait.run, ops.Finish(self._epochs)))
        if (offset := await surely(client, partial(self._intrude, client))) < self._confirmed_end:
            self.broken(f"the first own record has offset {offset}, below {self._confirmed_end}")
