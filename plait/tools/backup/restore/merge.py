"""Adds the messages that a queue had in a backup to a live queue, which undoes a purge.

They are restored into a *staging queue*, from which a redrive moves each exactly once. The empty staging queue
stays for a while, so that a repeated command finds it and adds nothing.

`restore.target` describes the live cluster. It lists the staging queue under `loading` while the restore fills it,
and then under `paused`, which keeps it from expiring, until all its messages have moved.
"""

from __future__ import annotations

from hashlib import sha256

import trio
from msgspec.structs import replace

from plait.common.plural import plural
from plait.common.progress import Progress
from plait.tools.backup.archive.errors import abridged
from plait.tools.backup.restore.loader import Loader, advance
from plait.tools.backup.restore.names import meanings, select
from plait.tools.backup.restore.restore import Restore
from plait.tools.backup.restore.sources import Backup
from plait.tools.backup.restore.survey import find_origin
from plait.wire.backup.entries import QueueEntry
from plait.wire.backup.operations import Cluster, DescribeImports, MoveRestored
from plait.wire.errors import AlreadyExists, BadRequest, InUse, NotFound, Unavailable

STAGING_KEPT_MS = 86_400_000
STAGING_PREFIX_BYTES_MAX = 150
POLL_S = 0.2
STALLED_S_MAX = 60
"""How long the command waits for a redrive that moves nothing."""


class Merge:
    """Restores the saved queue `name` into the live queue `into`. Its methods raise PlaitError."""

    def __init__(self, restore: Restore, name: str, into: str) -> None:
        self._restore = restore
        self._name = name
        self._into = _live_queue(restore, into)
        # The user may write VIRTUAL_HOST.NAME for the stored NAMESPACE.NAME. `meanings` lists the stored names
        # that may be meant, the likeliest first.
        full_name = meanings(name, restore.existing)[0]
        self.staging = _staging_name(full_name, self._into)

    async def run(self, backup: Backup) -> str:
        """Stage the messages, unless an earlier run has, and move them. Return the queue's name in the backup."""
        restore = self._restore
        queue = self._saved_queue(backup)
        is_rerun = self.staging in restore.existing_topics
        restore.resumed = is_rerun  # for the command's report
        if is_rerun and self.staging not in restore.target.loading:  # an earlier run has filled it
            await self._check_staged(backup)
        else:
            await self._stage(backup, queue)
        restore.has_written = True
        await self._move()
        # `_stage` paused the staging queue's expiry. This step unpauses it, on a first run as on a rerun.
        await advance(restore.cluster, step="resumed", names=[self.staging])
        return queue.name

    def _saved_queue(self, backup: Backup) -> QueueEntry:
        names = list(select(backup, [self._name], new_name=None))
        queue = backup.topics[names[0]]
        if len(names) > 1 or not isinstance(queue, QueueEntry):
            raise BadRequest(
                f"--into takes the messages of one queue, and --only selects {abridged(names)}; "
                "nothing was written: name a queue, or restore a topic with --as"
            )
        return queue

    async def _stage(self, backup: Backup, queue: QueueEntry) -> None:
        restore = self._restore
        names = {queue.name: self.staging}
        loader = Loader(restore.cluster, backup, scope="single", names=names)
        if not any(section.messages for section in loader.sections):
            raise NotFound(
                f"{queue.name!r} was empty at {backup.manifest.started}; "
                "nothing was written: choose an earlier time"
            )
        await restore.check_only(backup, names)
        restore.has_written = True
        settings = queue.settings | {"auto_delete": False, "expires_ms": STAGING_KEPT_MS}
        await loader.put_entry(replace(queue, settings=settings))
        await loader.put_messages(loader.sections)
        await loader.finish(pause_expiry=True)

    async def _check_staged(self, backup: Backup) -> None:
        """Check that an earlier run filled the staging queue from the same backup, and warn if it finished."""
        restore = self._restore
        origin = await find_origin(restore.cluster, [self.staging])
        if origin is None or not origin.is_same(backup.origin):
            earlier = f"checkpoint {origin.number}" if origin and origin.number else "another backup"
            raise AlreadyExists(
                f"{self._into!r} has already received the messages of {earlier}; nothing was written: "
                f"to add these as well, delete the queue {self.staging!r} first"
            )
        if self.staging not in restore.target.paused:
            restore.warnings.append(
                "an earlier run has added these messages, and none is added twice; "
                f"to add them again, delete the queue {self.staging!r} first"
            )

    async def _move(self) -> None:
        """Start the redrive from the staging queue, and wait until that is empty."""
        cluster = self._restore.cluster
        with Progress("moving", await _count_messages(cluster, self.staging)) as progress:
            status = await cluster.run(MoveRestored(self.staging, self._into, starts=True))
            moved = 0
            moved_at_s = trio.current_time()
            while status.is_running:
                if trio.current_time() - moved_at_s > STALLED_S_MAX:
                    raise Unavailable(
                        f"{self._into!r} takes no more messages ({status.problem or 'no answer'}), "
                        f"and the broker keeps trying to move the rest from {self.staging!r}"
                    )
                await trio.sleep(POLL_S)
                status = await cluster.run(MoveRestored(self.staging, self._into, starts=False))
                if status.moved > moved:
                    progress.advance(status.moved - moved)
                    moved = status.moved
                    moved_at_s = trio.current_time()
        left = await _count_messages(cluster, self.staging)
        if left:
            cause = status.problem or "its redrive was stopped, or a consumer holds them"
            raise InUse(
                f"{plural(left, 'message')} did not move ({cause}), and {self.staging!r} keeps them: "
                "run the restore again, or consume or delete that queue"
            )


def _live_queue(restore: Restore, name: str) -> str:
    for key in (name, *meanings(name, restore.existing)):
        if isinstance(restore.existing_topics.get(key), QueueEntry) and key not in restore.target.loading:
            return key
    raise NotFound(
        f"the cluster has no queue {name!r} that accepts messages; nothing was written: "
        "to bring back a deleted queue, omit --into"
    )


def _staging_name(name: str, into: str) -> str:
    """Return the staging queue's name, which is the same in every run.

    It begins with `into`, so that it is in the same namespace.
    """
    prefix = into.encode()[:STAGING_PREFIX_BYTES_MAX].decode(errors="ignore")
    digest = sha256(ascii((name, into)).encode()).hexdigest()[:8]
    return f"{prefix}-restored-{digest}"


async def _count_messages(cluster: Cluster, name: str) -> int:
    return sum(status.messages for status in await cluster.run(DescribeImports(name)))
