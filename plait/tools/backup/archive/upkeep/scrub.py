"""Reads the archive's objects in turn, so that a corrupt one is found before a reader needs it.

The objects are checkpoints and packs. An object's name begins with a checkpoint's number. For a pack, that is the
checkpoint that uploaded it.

A *step* (`advance`) runs after each new checkpoint, and a *cycle* is one pass over all objects. `References` says
which packs and blobs are still needed.
"""

from __future__ import annotations

from collections import deque
from itertools import islice

import trio

from plait.tools.backup.archive.codec import checksum_of
from plait.tools.backup.archive.errors import DamagedObject, ReadFailed
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import Checkpoint, UploadedPack, is_checkpoint_name, number_of, numbered
from plait.tools.backup.archive.reader import CHANGED, Archive, size_problem
from plait.tools.backup.archive.upkeep.references import References

CYCLE_MS = 30 * 86_400_000
"""The target duration of a cycle. A small archive's is shorter, since each step reads at least `OBJECT_BYTES`."""
OBJECT_BYTES = 1 << 20
"""A smaller object counts as this much, which bounds the requests."""
CHECKPOINTS_PER_STEP = 2
RECHECKS_PER_STEP = 1


class Scrub:
    """Checks a few objects in each step.

    A pack is compared with the checksum in the checkpoint that uploaded it. If that checkpoint has not been read,
    the pack's needed blobs are verified one by one instead.
    """

    def __init__(self, archive: Archive, findings: Findings, interval_ms: int) -> None:
        self._archive = archive
        self._findings = findings
        self._interval_ms = interval_ms
        self._uploads: dict[str, UploadedPack] = {}
        """The size and checksum of each pack whose checkpoint has been read, by name."""
        self._unread_checkpoint: int | None = None
        """The next checkpoint that `_read_earlier_checkpoints` reads, going from the newest to the oldest.

        It is None until the first `add_checkpoint`, and 0 once no earlier one can exist.
        """
        self._queue: deque[str] = deque()
        self._step_bytes = OBJECT_BYTES
        self._credit_bytes = 0
        """How much this step may still read. A large object leaves a debt, which later steps pay off."""

    def add_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Remember the sizes and checksums of the packs that a checkpoint has uploaded."""
        if self._unread_checkpoint is None:
            self._unread_checkpoint = checkpoint.number - 1
        for pack in checkpoint.packs:
            self._uploads[pack.name] = pack

    def expected_bytes(self, references: References) -> dict[str, int]:
        """Return the least size of each pack that must exist.

        Also forget the checksums and the damage of the objects that are no longer kept.
        """
        self._uploads = {name: pack for name, pack in self._uploads.items() if self._is_kept(name, references)}
        self._findings.damage = {
            name: problem for name, problem in self._findings.damage.items() if self._is_kept(name, references)
        }
        return references.needed_bytes | {name: pack.size_bytes for name, pack in self._uploads.items()}

    async def advance(self, references: References, until_s: float) -> None:
        """Recheck one damaged object, in case an operator has restored it. Then check the cycle's next objects."""
        await self._read_earlier_checkpoints()
        for name in list(islice(self._findings.damage, RECHECKS_PER_STEP)):
            await self._check(name, references)

        if not self._queue:
            self._begin_cycle(references)
        # Debt carries over from the last step, but unused credit does not.
        self._credit_bytes = min(self._credit_bytes, 0) + self._step_bytes
        while self._queue and self._credit_bytes > 0:
            name = self._queue[0]  # after a failure, the next step tries it again
            is_kept = self._is_kept(name, references)
            if is_kept:
                await self._check(name, references)
                self._credit_bytes -= self._cost_bytes(name, references)
            self._queue.popleft()
            # The cycle continues after this name if the archiver restarts.
            self._findings.scrubbed = name if self._queue else ""
            if is_kept and trio.current_time() > until_s:
                return

    def _is_kept(self, name: str, references: References) -> bool:
        """Return whether an object has not expired.

        A pack that was uploaded after the oldest kept checkpoint always stays. Any other stays only while needed.
        """
        if is_checkpoint_name(name):
            return number_of(name) >= self._findings.oldest_kept
        if number_of(name) > self._findings.oldest_kept:
            return True
        return name in references.needed_bytes

    def _cost_bytes(self, name: str, references: References) -> int:
        if name in self._uploads:
            return max(OBJECT_BYTES, self._uploads[name].size_bytes)
        return max(OBJECT_BYTES, references.needed_bytes.get(name, 0))

    def _begin_cycle(self, references: References) -> None:
        """Queue all objects, the oldest first. After a restart, continue the previous archiver's cycle."""
        checkpoints = map(numbered, range(self._findings.oldest_kept, references.latest.number + 1))
        names = sorted({*references.needed_bytes, *self._uploads, *checkpoints})
        remaining = [name for name in names if name > self._findings.scrubbed]
        self._queue = deque(remaining or names)
        total_bytes = sum(self._cost_bytes(name, references) for name in names)
        # One step runs per interval. Give each the share of the bytes that completes the cycle in CYCLE_MS.
        self._step_bytes = max(OBJECT_BYTES, total_bytes * self._interval_ms // CYCLE_MS)

    async def _read_earlier_checkpoints(self) -> None:
        """Read a few more checkpoints from before this process started, for the checksums of their packs."""
        for _ in range(CHECKPOINTS_PER_STEP):
            if not self._unread_checkpoint or self._unread_checkpoint < self._findings.oldest_kept:
                return
            try:
                self.add_checkpoint(await self._archive.checkpoint(self._unread_checkpoint))
            except DamagedObject as error:
                self._findings.add_damage(error)
            except ReadFailed as error:
                if error.object_name not in self._findings.damage:
                    raise
            self._unread_checkpoint -= 1

    async def _check(self, name: str, references: References) -> None:
        """Read an object, and record or clear its damage.

        A failed read is raised for a retry, unless the unreadable object is already known to be damaged.
        """
        damage = self._findings.damage
        try:
            problem = await self._find_problem(name, references) if self._is_kept(name, references) else ""
        except DamagedObject as error:  # a checkpoint: `name` itself, or the one with the pack's checksum
            self._findings.add_damage(error)
            problem = damage.get(name, "")
        except ReadFailed as error:
            if error.object_name not in damage:
                raise
            problem = damage.get(name, "")
        damage.pop(name, None)  # a damaged object moves to the end, so that all get their turn to be rechecked
        if problem:
            damage[name] = problem

    async def _find_problem(self, name: str, references: References) -> str:
        """Read an object, and return what is wrong with it, or ""."""
        if is_checkpoint_name(name):
            await self._archive.checkpoint(number_of(name))
            return ""
        if name not in self._uploads and name not in references.needed_bytes:
            # Neither its checksum nor its blobs are known, so get the checksum from its checkpoint.
            self.add_checkpoint(await self._archive.checkpoint(number_of(name)))
        if name in self._uploads:
            return await self._compare_checksum(self._uploads[name])
        blobs = await references.blobs_in(name)
        if not blobs:  # there is nothing to compare it with
            return self._findings.damage.get(name, "")
        damage = await self._archive.verify(blobs)
        errors = list(damage.values())
        return errors[0].problem if errors else ""

    async def _compare_checksum(self, pack: UploadedPack) -> str:
        data = await self._archive.store.read(self._archive.path_of(pack.name))
        if data is not None and checksum_of(data) == pack.checksum:
            return ""
        size_bytes = None if data is None else len(data)
        return size_problem(size_bytes, pack.size_bytes) or CHANGED
