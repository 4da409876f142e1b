"""Lets a writer continue an archive only if the archive ends with this cluster's own last checkpoint.

A checkpoint's *parent* is the one before it.

The cluster id and the URL do not prove whose archive this is:
- A cluster that was started from a copy of another's disks has the same id and offsets, but soon other records.
- A URL can lead to an empty mount point, or to an old copy of the archive.

So each checkpoint gets a random id. After the cut, and before it stores the checkpoint, the writer *claims* that
id in the catalogue. A catalogue that knows the id belongs to a cluster that once had exactly that checkpoint's
state. cluster/catalogue/archive_histories.py has the rules.

With a *take-over*, the operator lets this cluster begin a new history in an archive that would be refused.

A checkpoint of format 2, which Plait 0.3 wrote, has no id. If the archive ends with one, the only evidence is the
number and time of the last checkpoint that a writer *reported* to the catalogue.

The archive also serves as tiered storage. A span's blob is a *list* of the blobs that hold its records.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random

from msgspec.structs import replace

from plait.tools.backup.archive.codec import digest_of
from plait.tools.backup.archive.errors import Fenced, StoreFailed, WrongHistory
from plait.tools.backup.archive.format import Checkpoint, Index, number_of, numbered
from plait.tools.backup.archive.holds import Hold, store_hold
from plait.tools.backup.archive.packs import new_pack_name
from plait.tools.backup.archive.reader import Archive
from plait.tools.backup.archive.settings import ArchiveSettings
from plait.wire.backup.histories import Claim, lacks_checkpoint, written_by_another
from plait.wire.backup.operations import (
    ClaimCheckpoint,
    Cluster,
    ConfirmCheckpoint,
    Cut,
    FindUnreadable,
    Operation,
    ReadState,
)
from plait.wire.backup.tiers import Blob, Span
from plait.wire.errors import InUse, PlaitError

PROBE = b"probe"
AFTER_ANY_STATE = 1 << 40
"""A position past the end of any state. `ReadState` then returns the part's offsets and tier, but no data."""


class History:
    """Checks and extends one archive's chain of checkpoints.

    Its methods raise WrongHistory or Fenced, after which the writer is unusable.
    """

    def __init__(
        self,
        cluster: Cluster,
        archive: Archive,
        settings: ArchiveSettings,
        random: Random,
        last_number: int,
        last: Checkpoint | None,
    ) -> None:
        self._cluster = cluster
        self._archive = archive
        self._settings = settings
        self._random = random
        self._last_number = last_number
        """The highest checkpoint number in the archive, even if that checkpoint is damaged, or 0."""
        self._takes_over = settings.takes_over
        self._is_admitted = False
        """Whether `admit` has succeeded at least once. Some checks run only the first time."""
        self.last = last
        """The last readable checkpoint."""
        self.claim: Claim | None = None
        """The accepted claim for the next checkpoint."""
        self.serves_nodes = settings.is_node
        """Whether this archive is the one that the cluster's nodes use as tiered storage. Known after `admit`."""
        self.take_over_warning = ""

    @property
    def parent(self) -> Checkpoint | None:
        """The checkpoint just before the next one, unless it is damaged."""
        if self.last is not None and self.last.number == self._last_number:
            return self.last
        return None

    def may_reuse_parent(self, cut: Cut) -> bool:
        """Return False if the next checkpoint must not build on the parent's data, and otherwise True.

        Only a parent from version 0.3 is checked here, because it has no id for `admit` to check. It is accepted
        if it was reported to this cluster.
        """
        parent = self.parent
        if parent is None:  # there is no parent to reject
            return True
        if self._is_admitted:  # only the parent that the writer started with is in doubt
            return True
        if parent.id:
            return True
        reported = [(report.checkpoint, report.time_ms) for report in cut.archives.reports]
        return (parent.number, parent.time_ms) in reported

    async def admit(self, cut: Cut, index: Index) -> None:
        """Check that the cut may become the next checkpoint, and claim an id for that checkpoint.

        `index` is the parent's table of contents.
        """
        try:
            await self._admit(cut, index)
        except WrongHistory as error:
            # If another cluster owns the archive now, protect the tiered records that this cluster's nodes still
            # read from it.
            if self._names_another_history(error.message) and self.serves_nodes:
                await self._hold_tiers(cut)
            raise

    async def _admit(self, cut: Cut, index: Index) -> None:
        """Check the history and claim an id. The first time, also test the store and check the tiered records."""
        is_first_admission = not self._is_admitted
        # `is_node` marks the archiver that a node runs for its own --archive. Any other archiver must test whether
        # its URL leads to the same place as the nodes'.
        if is_first_admission and not self._settings.is_node:
            self.serves_nodes = await self._probe(ask_node=bool(cut.archive_url))
        if not self._takes_over:
            problem = self._rollback_problem(cut, index) or self._missing_checkpoint_problem(cut)
            if problem:
                raise await self._refusal(problem)
        if is_first_admission and self.serves_nodes:
            await self._check_tiers(cut)
        claim = self._new_claim(cut)
        await self._ask(ClaimCheckpoint(claim))
        self.claim = claim
        # The probe writes an object. A node's archiver probes only now that it is admitted, so that it writes
        # nothing if its URL leads to the wrong place, such as an empty mount point.
        if is_first_admission and self._settings.is_node:
            await self._probe(ask_node=False)
        self._is_admitted = True

    async def check_place(self) -> None:
        """Check that the URL still leads to the parent.

        A mount may have vanished, or another writer may have deleted the parent as expired.
        """
        if not self._last_number:
            return
        data = await self._archive.store.read(self._archive.path_of(numbered(self._last_number)))
        if data is None:
            raise await self._refusal(lacks_checkpoint(self._settings.url, self._last_number))
        with suppress(ValueError):  # it is damaged, which the archive's periodic upkeep reports
            stored = self._archive.codec.decode_checkpoint(self._archive.url, self._last_number, data)
            if self.parent is not None and stored != self.parent:
                raise await self._refusal(written_by_another(self._settings.url, self._last_number))

    async def append(self, checkpoint: Checkpoint, encoded: bytes, damaged_objects: int) -> None:
        """Store the next checkpoint, and make it the last one of the history. Safe to repeat."""
        assert checkpoint.number == self._last_number + 1
        assert self.claim is not None, "only the cluster that owns an archive may add to it"
        assert self.claim.checkpoint_id == checkpoint.id, "the catalogue must know the stored id"
        # Renew the claim, because copying can take hours.
        await self._ask(ClaimCheckpoint(replace(self.claim, earlier_claim=self.claim.checkpoint_id)))
        await self.check_place()
        if not await self._archive.store.create(self._archive.path_of(numbered(checkpoint.number)), encoded):
            raise self._fenced()
        await self._ask(ConfirmCheckpoint(checkpoint.archive_id, checkpoint.id, damaged_objects))
        self.last = checkpoint
        self._last_number = checkpoint.number
        self.claim = None
        self._takes_over = False
        self.take_over_warning = ""

    def _new_claim(self, cut: Cut) -> Claim:
        # The ids stay empty for an empty archive and in a take-over. The claim then begins a new history.
        archive_id = ""
        parent_id = ""
        if self.last is not None and not self._takes_over:
            archive_id = self.last.archive_id
            parent_id = self.parent.id if self.parent else ""
        return Claim(
            url=self._settings.url,
            archive_id=archive_id or self._new_id(),
            is_new_archive=not archive_id,
            number=self._last_number + 1,
            checkpoint_id=self._new_id(),
            parent_id=parent_id,
            earlier_claim=self.claim.checkpoint_id if self.claim else "",
            node_url=cut.archive_url,
            serves_nodes=self.serves_nodes,
            takes_over=self._takes_over,
        )

    def _new_id(self) -> str:
        return f"{self._random.getrandbits(96):024x}"

    def _rollback_problem(self, cut: Cut, index: Index) -> str:
        """Return an error message if the cluster is older than the archive, or "". This works without ids too."""
        if self.last is None:
            return ""
        # The cluster counts the checkpoints reported to it, and `last.reported` is that count when `last` was
        # made. A lower count now means that the cluster was rolled back. With an id, the claim checks this.
        is_older = not self.last.id and cut.checkpoints < self.last.reported
        # It is also older if a Raft group is behind its saved state, or now belongs to another topic.
        for part in cut.parts:
            saved = index.get(part.group)
            if saved and (part.applied_index < saved.part.applied_index or part.name != saved.part.name):
                is_older = True
        return written_by_another(self._settings.url, self.last.number) if is_older else ""

    def _missing_checkpoint_problem(self, cut: Cut) -> str:
        """Return an error message if an archive without ids lacks a checkpoint that the nodes reported, or ""."""
        has_ids = self.last is not None and bool(self.last.id)
        if has_ids or not self.serves_nodes:
            return ""
        for report in cut.archives.reports:
            if report.url == cut.archive_url and report.checkpoint > self._last_number:
                return lacks_checkpoint(self._settings.url, report.checkpoint)
        return ""

    async def _check_tiers(self, cut: Cut) -> None:
        """Check that this archive has the nodes' latest tiered records, unless they are known to use it already.

        In a take-over, missing records cause only a warning.
        """
        if not self._takes_over and self._is_known_to_serve_nodes(cut):
            return
        problem = await self._tier_problem(cut)
        if not problem:
            return
        if not self._takes_over:
            advice = "mount the archive that has them, or copy it here with `plait backup OLD_URL --copy-to URL`"
            raise await self._refusal(f"{problem}; {advice}")
        self.take_over_warning = f"{problem}; they cannot be read until you put their objects back"
        if self._last_number:
            self.take_over_warning += (
                "; unless the other history has deleted them, save them before its checkpoints expire: "
                f"`plait restore URL --checkpoint {self._last_number} --only NAME --as COPY`, "
                "which also gets the records that the other history has added"
            )

    async def _tier_problem(self, cut: Cut) -> str:
        """Return an error message about the first topic whose latest tiered records are unreadable, or ""."""
        topic_by_blob = await self._newest_lists(cut)
        damage = await self._archive.verify(topic_by_blob)
        if not damage:
            return ""
        blob, error = next(iter(damage.items()))
        return f"{self._settings.url} lacks the tiered records of {topic_by_blob[blob]!r}: {error.finding}"

    async def _hold_tiers(self, cut: Cut) -> None:
        """Store a *hold*: an object that forbids the archive's owner to delete this cluster's tiered records.

        Objects are numbered by the checkpoint that wrote them, and a list is written after the objects that it
        names. So a hold on all numbers up to that of the newest list covers them all.
        """
        with suppress(PlaitError):  # the refusal matters more, and the next attempt repeats this
            numbers = [number_of(blob.pack) for blob in await self._newest_lists(cut)]
            if cut.omitted:  # the tier of an unavailable partition is unknown
                numbers.append(self._last_number)
            if numbers:
                await store_hold(self._archive, Hold(checkpoint=self._last_number, packs_up_to=max(numbers)))

    async def _newest_lists(self, cut: Cut) -> dict[Blob, str]:
        """Map the blob of each partition's newest span in this archive to the name of its topic."""
        topics = {}
        for part in cut.parts:
            if part.kind != "messages":
                continue
            state = await self._cluster.run(ReadState(cut.id, part, AFTER_ANY_STATE))
            # Leave out the spans that were written under another cluster's id.
            own = [span.blob for span in state.tier.spans if span.cluster_id == self._archive.cluster_id]
            if own:
                # The name of the object (`pack`) begins with its number, so the highest is the newest.
                topics[max(own, key=lambda blob: blob.pack)] = part.name
        return topics

    def _is_known_to_serve_nodes(self, cut: Cut) -> bool:
        """Return whether the catalogue shows that the nodes already use this archive at their current URL."""
        if self.last is None:
            return False
        reports = [
            report for report in cut.archives.reports if report.url == cut.archive_url and report.checkpoint != 0
        ]
        if not reports:
            # The URL is new. A matching id proves nothing, because a copy to it may still lack the records.
            return False
        if self.last.id:
            return self.last.archive_id == cut.archives.nodes_archive_id
        # Without ids on either side, the time of the last reported checkpoint identifies the archive.
        return not cut.archives.nodes_archive_id and reports[0].time_ms == self.last.time_ms

    async def _probe(self, ask_node: bool) -> bool:
        """Test the store's conditional writes with a temporary object.

        Return True if `ask_node` is set and a node can read that object, which proves that it uses the same
        archive.
        """
        archive = self._archive
        name = new_pack_name(self._last_number + 1, self._random)
        stored = archive.codec.encode(name, PROBE)
        try:
            await archive.store.check_conditional_writes(archive.path_of(name), stored)
            if not ask_node:
                return False
            blob = Blob(name, start=0, stored_bytes=len(stored), size_bytes=len(PROBE), digest=digest_of(PROBE))
            # A node can only be asked to read a span, so wrap the blob in an empty one.
            span = Span(
                first=0,
                end=0,
                cluster_id=archive.cluster_id,
                blob=blob,
                stored_ms=0,
                timestamp_ms=0,
                stored_bytes=0,
                largest_bytes=0,
                last_id=b"",
            )
            read_error = await self._cluster.run(FindUnreadable(span, on_all_nodes=False))
            return not read_error
        finally:
            with suppress(StoreFailed):  # the upkeep deletes a leftover probe later
                await archive.store.delete(archive.path_of(name))

    async def _ask(self, operation: Operation[None]) -> None:
        try:
            await self._cluster.run(operation)
        except InUse as error:
            raise await self._refusal(error.message) from None

    async def _refusal(self, problem: str) -> WrongHistory | Fenced:
        """Return the error to raise for a problem.

        If the store has a later checkpoint, another writer has merely overtaken this one, and the error is Fenced.
        """
        if self._names_another_history(problem):
            return WrongHistory(problem)
        has_later_checkpoint = await self._archive.first_number(after=self._last_number) != 0
        if has_later_checkpoint:
            return self._fenced()
        return WrongHistory(problem)

    def _names_another_history(self, problem: str) -> bool:
        """Return whether an error message says that another cluster wrote the last checkpoint.

        The catalogue builds its refusal with the same function, so the texts can be compared.
        """
        return problem == written_by_another(self._settings.url, self._last_number)

    def _fenced(self) -> Fenced:
        return Fenced(
            f"another process has written a checkpoint to {self._archive.url}; this one has stopped: "
            "unless that was a move's copy, run one archiver at a time, and none by hand on the nodes' --archive"
        )
