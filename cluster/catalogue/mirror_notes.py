"""What mirrors have noted about the names in `Mirrors`, for each other and for a later way back."""

from __future__ import annotations

from msgspec import Struct, msgpack

from cluster.catalogue.mirrors import Mirrors
from cluster.model.mirror_commands import ApproveFinish, MirrorNote


class MirrorNotes(Struct):
    """Only the catalogue modifies it. Its tables stay sorted, as a snapshot restores them."""

    approvals: dict[str, str] = {}
    """By name, the id of the last request to finish it that its mirror has approved.

    A mirror that finishes it without force puts its own run here.
    """
    groups: dict[str, dict[str, str]] = {}
    """By name, the fingerprints of the consumer groups that both brokers have."""

    def apply(self, note: MirrorNote, mirrors: Mirrors) -> None:
        """Store a note, except for the names that have changed hands, or that have another request by now."""
        if isinstance(note, ApproveFinish):
            for name in note.names:
                mirrored = mirrors.names.get(name)
                if mirrored is None:
                    continue
                is_requested = mirrored.request is not None and mirrored.request.id == note.request_id
                if is_requested or mirrored.run == note.request_id:
                    self.approvals[name] = note.request_id
            self.approvals = dict(sorted(self.approvals.items()))
            return
        for name, groups in note.groups.items():
            mirrored = mirrors.names.get(name)
            if mirrored is not None and mirrored.run == note.run:
                self.groups[name] = dict(sorted(groups.items()))
        self.groups = dict(sorted(self.groups.items()))

    def topic_deleted(self, name: str) -> None:
        self.approvals.pop(name, None)
        self.groups.pop(name, None)

    def to_sections(self) -> dict[str, bytes]:
        is_empty = not self.approvals and not self.groups
        return {} if is_empty else {"mirror_notes": msgpack.encode(self, order="sorted")}

    @classmethod
    def from_section(cls, section: bytes | None) -> MirrorNotes:
        return cls() if section is None else msgpack.decode(section, type=cls)
