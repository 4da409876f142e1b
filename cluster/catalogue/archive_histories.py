"""The last checkpoint of each archive, which decides whether an archiver may add the next one.

A checkpoint's parent is the one before it. The *nodes' archive* is the one that their `--archive` option names.

An archiver claims a random id, stores the checkpoint with that id, and confirms it. The rules are:

1. A claim is accepted only if its parent is the last checkpoint that this table has for the archive. That stops a
   cluster started from a copied disk, whose table lacks the later ids. It also stops an outdated copy of the
   archive, which does not end with the last id.
2. Of the claims with one parent, only one is confirmed. So two copies of an archive cannot both continue.
3. The nodes' URL keeps leading to the same archive, unless the operator takes it over.

An archive is identified by its id, never by its URL, because the archiver and the nodes may reach one place by
different URLs. Every claim has both: the archiver's `url` and the nodes' `node_url`. Its `serves_nodes` says
whether the two lead to the same place.
"""

from __future__ import annotations

from collections import Counter

from msgspec import Struct

from plait.wire.backup.histories import Claim, lacks_checkpoint, written_by_another
from plait.wire.errors import InUse

HISTORIES_MAX = 256
"""With more archives, the one written longest ago is forgotten, and needs `--take-over` to continue."""
CLAIMS_MAX = 64
"""Maximum unconfirmed claims. The claim of a failed attempt stays until the archive's next checkpoint."""


class ArchiveHistory(Struct, array_like=True):
    archive_id: str
    url: str
    last_number: int
    last_id: str
    node_url: str
    """The URL at which the nodes have used this archive as their `--archive`, or ""."""
    damaged_objects: int
    """How many damaged objects the archiver reported in the archive when it confirmed the last checkpoint."""


class ArchiveHistories(Struct, array_like=True):
    """The table of histories. `claim` and `confirm` are safe to repeat, and raise InUse if a rule is broken."""

    histories: dict[str, ArchiveHistory] = {}
    """By archive id. The one that was written longest ago is first."""
    claims: dict[str, Claim] = {}
    """The unconfirmed claims by checkpoint id, the oldest first."""
    nodes_archive_id: str = ""

    def claim(self, claim: Claim) -> None:
        if self._is_last(claim.archive_id, claim.checkpoint_id):  # a retry; it is already confirmed
            return
        if claim.parent_id in self.claims:  # the archiver stored the parent, but stopped before confirming it
            self.confirm(claim.archive_id, claim.parent_id, self.damaged_objects(claim.url))
        self._check_parent(claim)
        self._check_node_url(claim)
        # A claim may reuse the uploads of an earlier attempt only while that attempt's claim is still open.
        if claim.earlier_claim != "" and claim.earlier_claim not in self.claims:
            raise InUse(f"the cluster no longer knows the checkpoint that was begun in {claim.url}; start again")
        self.claims.pop(claim.checkpoint_id, None)  # a repeated claim becomes the newest
        self.claims[claim.checkpoint_id] = claim
        if len(self.claims) > CLAIMS_MAX:
            self._drop_a_claim()

    def confirm(self, archive_id: str, checkpoint_id: str, damaged_objects: int) -> None:
        if self._is_last(archive_id, checkpoint_id):
            return
        claim = self.claims.get(checkpoint_id)
        if claim is None or claim.archive_id != archive_id:
            raise InUse("another archiver has continued this archive, or a copy of it; this one has stopped")
        # Enforce rule 2: drop all claims on this archive, so that no competing one can be confirmed.
        self.claims = {key: other for key, other in self.claims.items() if other.archive_id != archive_id}

        before = self.histories.pop(archive_id, None)
        node_url = before.node_url if before else ""
        if claim.serves_nodes:  # from now on, the nodes' URL belongs to this archive alone
            node_url = claim.node_url
            self.nodes_archive_id = archive_id
            for replaced in self._histories_with_node_url(node_url):
                replaced.node_url = ""
        self.histories[archive_id] = ArchiveHistory(
            archive_id, claim.url, claim.number, checkpoint_id, node_url, damaged_objects
        )
        if len(self.histories) > HISTORIES_MAX:
            oldest = next(key for key in self.histories if key != self.nodes_archive_id)
            del self.histories[oldest]

    def damaged_objects(self, url: str) -> int:
        """Return how many objects are damaged in the archive last written at this URL, or 0 if it is unknown."""
        for history in reversed(self.histories.values()):
            if url in (history.url, history.node_url):
                return history.damaged_objects
        return 0

    def _is_last(self, archive_id: str, checkpoint_id: str) -> bool:
        return archive_id in self.histories and self.histories[archive_id].last_id == checkpoint_id

    def _check_parent(self, claim: Claim) -> None:
        """Enforce rule 1: the claim must continue the archive's last checkpoint."""
        history = self.histories.get(claim.archive_id)
        parent_number = claim.number - 1
        if history is None:
            if not claim.is_new_archive:
                raise InUse(written_by_another(claim.url, parent_number))
            return
        if parent_number < history.last_number:
            raise InUse(lacks_checkpoint(claim.url, history.last_number))
        # `parent_id` is empty if the parent is damaged. That is safe, because the archiver reuses nothing of it.
        if parent_number > history.last_number or claim.parent_id not in (history.last_id, ""):
            raise InUse(written_by_another(claim.url, parent_number))

    def _check_node_url(self, claim: Claim) -> None:
        """Enforce rule 3, by comparing the claim with the archive that was last written at the nodes' URL."""
        if claim.takes_over:
            return
        for history in self._histories_with_node_url(claim.node_url):
            is_same_archive = history.archive_id == claim.archive_id
            if claim.serves_nodes and not is_same_archive:  # another archive is now at the nodes' URL
                raise InUse(lacks_checkpoint(claim.url, history.last_number))
            if is_same_archive and not claim.serves_nodes:  # this is a copy of their archive in another place
                raise InUse(
                    f"{claim.url} holds the nodes' archive, but they do not see what is written there; if it is a "
                    f"copy of {claim.node_url}, pass --take-over once to continue it as a separate archive"
                )

    def _histories_with_node_url(self, node_url: str) -> list[ArchiveHistory]:
        if not node_url:
            return []
        return [history for history in self.histories.values() if history.node_url == node_url]

    def _drop_a_claim(self) -> None:
        """Drop the oldest claim of the archiver that fails most, so that other archivers keep theirs."""
        claims_by_url = Counter(claim.url for claim in self.claims.values())
        url = max(claims_by_url, key=lambda url: claims_by_url[url])
        oldest = next(key for key, claim in self.claims.items() if claim.url == url)
        del self.claims[oldest]
