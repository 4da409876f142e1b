"""Which offsets of a consumer group the mirror overwrites in the target."""

from types import SimpleNamespace

import pytest

from plait.mirror.kafka.commit_metadata import Commit
from plait.mirror.kafka.groups import Groups
from plait.mirror.logs.interface import Partition

PARTITION = Partition("orders", 0)


@pytest.mark.parametrize(
    ("in_target", "follows"),
    [(Commit(9, "note"), True), (Commit(9, ""), True), (Commit(12, ""), False)],
    ids=["as copied", "copied without its metadata", "moved by a consumer"],
)
def test_a_reset_at_the_source_lowers_only_the_mirrors_own_offset(monkeypatch, in_target, follows):
    written = []

    def commit(group, commits):
        written.append(commits[PARTITION].offset)
        return True

    groups = Groups(SimpleNamespace(notice=lambda text: None), None, SimpleNamespace(url="kafka://target"), None)
    monkeypatch.setattr(groups, "_commit", commit)
    groups._sync_group("billing", {PARTITION: Commit(9, "note")}, current={})
    groups._sync_group("billing", {PARTITION: Commit(4, "note")}, current={PARTITION: in_target})
    assert written == ([9, 4] if follows else [9])
