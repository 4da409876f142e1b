"""A standby: a restore that keeps loading each checkpoint's messages, and the rest when it is promoted."""

from __future__ import annotations

from collections.abc import Callable

import trio

from plait.archive.archiver import is_final, report
from plait.archive.format import Checkpoint
from plait.archive.reader import Archive
from plait.backup_protocol.operations import Cluster, DescribeTarget, ReportArchive, Target
from plait.restore.loader import Loader, put_marker
from plait.restore.record_limit import check_limits
from plait.restore.restore import PROMOTING, STANDBY, Restore
from plait.restore.sources import ArchivedBackup, backup_id, checkpoint_number
from plait.wire.errors import InUse, PlaitError

POLL_S_MIN, POLL_S_MAX = 0.25, 5.0
POLLS_PER_INTERVAL = 4


async def follow(
    restore: Restore, archive: Archive, on_loaded: Callable[[Checkpoint], None], on_problem: Callable[[str], None]
) -> None:
    """Load each new checkpoint, and return once the cluster is being promoted."""
    cluster, backup = restore.cluster, await ArchivedBackup.open(archive, await archive.choose())
    marker = backup_id(backup.checkpoint.cluster_id, STANDBY)
    await restore.check(backup, marker)
    if not restore.target.markers:
        await put_marker(cluster, marker)
    entries = restore.without_own(backup.definitions)
    replicas = [each for each in entries if each["type"] == "setting" and each["name"] == "default_replicas"]
    await Loader(cluster, backup, "standby").put_entries("settings", replicas)
    loaded: ArchivedBackup | None = None
    problem = ""
    while True:
        status = ReportArchive(archive.url, "standby", backup.checkpoint.interval_ms)
        try:
            if newer := await archive.numbers(backup.checkpoint.number + 1):
                backup = await ArchivedBackup.open(archive, await archive.checkpoint(newer[-1]))
            # After choosing the checkpoint, so that a promotion never chooses an earlier one.
            if (target := await cluster.run(DescribeTarget())).markers != [marker]:
                return
            if loaded is not backup:
                before, loaded = loaded, None
                await _load_changes(cluster, target, backup, before)
                await report(cluster, status, "", backup.checkpoint)
                loaded = backup
                on_loaded(backup.checkpoint)
            elif problem:
                await report(cluster, status, "", None)
            problem = ""
        except PlaitError as error:
            if error.message != problem:
                await report(cluster, status, problem := error.message, None)
                if is_final(error):
                    raise
                on_problem(f"no checkpoint was loaded: {problem}")
        poll_s = backup.checkpoint.interval_ms / 1_000 / POLLS_PER_INTERVAL or 1
        await trio.sleep(min(max(poll_s, POLL_S_MIN), POLL_S_MAX))


async def _load_changes(
    cluster: Cluster, target: Target, backup: ArchivedBackup, before: ArchivedBackup | None
) -> None:
    loader, topics = Loader(cluster, backup, "standby"), before.topics if before else {}
    await backup.share_tiers(cluster)
    await check_limits(backup, target.limits, backup.topics)
    await loader.drop_others(target.loading)
    present = {
        name for name in topics.keys() & backup.topics.keys() if target.loading.get(name) == loader.source_of(name)
    }
    changed = [each for name, each in backup.topics.items() if name not in present or topics[name] != each]
    await loader.put_entries("definitions", changed)
    had = (
        {key: (each.extents, each.tier) for key, each in before.partitions.items() if key[0] in present}
        if before
        else {}
    )
    same = {key for key, each in backup.partitions.items() if had.get(key) == (each.extents, each.tier)}
    await loader.put_messages([each for each in loader.sections if (each.name, each.partition) not in same])


async def promote(restore: Restore, archive: Archive) -> ArchivedBackup:
    """Stop the follower, and finish the restore with the last checkpoint, or that of an interrupted promotion."""
    checkpoint, markers = await archive.choose(), restore.target.markers
    numbers = [checkpoint_number(checkpoint.cluster_id, each) for each in markers]
    if not markers or None in numbers:
        raise InUse(f"the cluster is not a standby of {archive.url}, or is already promoted; nothing was written")
    if chosen := [each for each in numbers if each and each != PROMOTING]:
        checkpoint = await archive.checkpoint(chosen[0])
    backup = await ArchivedBackup.open(archive, checkpoint)
    await restore.check(backup, markers[0])
    if not chosen:
        restore.has_written = True
        await put_marker(restore.cluster, backup_id(checkpoint.cluster_id, PROMOTING))
        restore.target = await restore.cluster.run(DescribeTarget())
        if newer := await archive.numbers(checkpoint.number + 1):
            backup = await ArchivedBackup.open(archive, await archive.checkpoint(newer[-1]))
            await backup.share_tiers(restore.cluster)
    await restore.load(backup)
    return backup
