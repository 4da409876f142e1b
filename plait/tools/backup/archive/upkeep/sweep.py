"""Deletes an archive's unneeded packs, and looks for missing objects, by going through the store's listing.

A pack has the number of the checkpoint that wrote it.

The sweep lists a few pages at a time: first the packs, and then the checkpoints. It deletes a pack only if
`may_delete` agrees, and never one that is expected to exist. In `Findings`, it notes the missing objects and the
*sparse* packs, of which less than half is still needed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping

import trio

from plait.tools.backup.archive.errors import StoreFailed
from plait.tools.backup.archive.findings import Findings
from plait.tools.backup.archive.format import is_tier_pack, number_of, numbered
from plait.tools.backup.archive.reader import MISSING, TRUNCATED, Archive, size_problem
from plait.tools.backup.archive.store import PAGE_NAMES
from plait.tools.backup.archive.upkeep.references import References

PAGES_PER_STEP = 4
"""How many pages of the listing one `advance` handles.

A page whose packs are mostly deleted does not count, so that a backlog is cleared as fast as the deadline allows.
"""
DEAD_BYTES_MIN = 64 << 10
"""A pack counts as sparse only if it has more unneeded bytes than this. Less is not worth a rewrite."""


class Sweep:
    """One pass over the listing, made in steps by `advance`, which can be repeated after a failure."""

    def __init__(
        self,
        archive: Archive,
        findings: Findings,
        references: References,
        oldest: int,
        expected_bytes: Mapping[str, int],
        may_delete: Callable[[str], bool],
    ) -> None:
        """`oldest` is the oldest kept checkpoint.

        `expected_bytes` has the least size of each pack that must exist.
        """
        self._archive = archive
        self._findings = findings
        self._references = references
        self._expected_bytes = expected_bytes
        self._may_delete = may_delete
        self._oldest = oldest
        self._unseen_packs = deque(sorted(expected_bytes))
        self._pack_cursor = ""
        self._has_more_packs = True
        self._checkpoint_cursor = oldest - 1
        self._sparse: set[str] = set()

    async def advance(self, until_s: float) -> bool:
        """Do one step, and return whether the sweep is complete."""
        pages = 0
        # The checkpoints come after all packs, so the sweep is complete when it reaches the latest checkpoint.
        while self._checkpoint_cursor < self._references.latest.number:
            if pages == PAGES_PER_STEP:
                return False
            if not self._has_more_packs:
                await self._check_checkpoints()
                pages += 1
                continue
            deleted_count = await self._sweep_packs()
            if deleted_count < PAGE_NAMES // 2:
                pages += 1
            elif trio.current_time() > until_s:  # a mostly deleted page is not counted, so only time limits these
                return False
        self._findings.sparse_tier_packs = self._sparse
        return True

    async def _sweep_packs(self) -> int:
        """Handle the next page, and return how many packs were deleted."""
        archive = self._archive
        page = await archive.store.page(archive.packs, self._pack_cursor)  # sizes by name
        unneeded = [name for name in page if self._may_delete(name)]
        assert not any(name in self._expected_bytes for name in unneeded)
        assert all(number_of(name) <= self._oldest for name in unneeded), "a later checkpoint keeps all its packs"
        try:
            await archive.store.delete_many([f"{archive.packs}/{name}" for name in unneeded])
        except StoreFailed as error:  # one locked object must not keep the later pages from their turn
            self._findings.deletion_failure = error.message
            unneeded = []

        self._has_more_packs = len(page) == PAGE_NAMES
        self._pack_cursor = max(page, default="")
        # Check the expected packs whose names fall within this page. Any that the page lacks is missing.
        while self._unseen_packs:
            if self._has_more_packs and self._unseen_packs[0] > self._pack_cursor:
                break  # it belongs to a later page
            pack = self._unseen_packs.popleft()
            self._check_pack(pack, page.get(pack))
        return len(unneeded)

    def _check_pack(self, pack: str, size_bytes: int | None) -> None:
        self._note(pack, size_problem(size_bytes, self._expected_bytes[pack]))
        if size_bytes is None:
            return
        if not is_tier_pack(pack):
            self._findings.pack_bytes[pack] = size_bytes
        # Live bytes are counted only for tier packs that partitions share. They are 0 for any other pack.
        live_bytes = self._references.live_bytes[pack]
        dead_bytes = size_bytes - live_bytes
        if live_bytes and dead_bytes > max(live_bytes, DEAD_BYTES_MIN):
            self._sparse.add(pack)

    async def _check_checkpoints(self) -> None:
        """Look for gaps in the next page of checkpoints."""
        numbers, has_more = await self._archive.number_page(self._checkpoint_cursor)
        last = self._references.latest.number
        if has_more:
            last = min(last, numbers[-1])
        present = set(numbers)
        for number in range(self._checkpoint_cursor + 1, last + 1):
            self._note(numbered(number), "" if number in present else MISSING)
        self._checkpoint_cursor = last

    def _note(self, name: str, problem: str) -> None:
        """Record what is wrong with an object. `problem` is empty if the listing shows nothing wrong."""
        damage = self._findings.damage
        if problem:
            damage[name] = problem
        elif damage.get(name) in (MISSING, TRUNCATED):  # it was put back
            del damage[name]
