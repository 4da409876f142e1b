"""Which offsets of a consumer group the mirror overwrites or deletes in the target."""

from types import SimpleNamespace

import pytest

from plait.tools.mirror.kafka.group_client import Commit
from plait.tools.mirror.kafka.groups import Groups
from plait.tools.mirror.logs.interface import Partition

PARTITION = Partition("orders", 0)
IN_TARGET = pytest.mark.parametrize(
    ("in_target", "follows"),
    [(Commit(9, "note"), True), (Commit(9, ""), True), (Commit(12, ""), False)],
    ids=["as copied", "copied without its metadata", "moved by a consumer"],
)


@pytest.fixture
def written():
    return []


@pytest.fixture
def groups(monkeypatch, written):
    """The mirror has copied offset 9."""
    monkeypatch.setattr(
        "plait.tools.mirror.kafka.groups.commit",
        lambda broker, group, commits: written.append(commits[PARTITION].offset),
    )
    client = SimpleNamespace(can_log_in=True, delete=lambda group, partitions: not written.append("deleted"))
    target = SimpleNamespace(url="kafka://target", group_client=client)
    found = Groups(SimpleNamespace(notice=lambda text: None), None, target, None)
    found._sync_group("billing", {PARTITION: Commit(9, "note")}, current={}, written=set())
    return found


@IN_TARGET
def test_a_reset_at_the_source_lowers_only_the_mirrors_own_offset(groups, written, in_target, follows):
    groups._sync_group("billing", {PARTITION: Commit(4, "note")}, current={PARTITION: in_target}, written=set())
    assert written == ([9, 4] if follows else [9])


@IN_TARGET
def test_a_deletion_at_the_source_deletes_only_the_mirrors_own_offset(groups, written, in_target, follows):
    groups._delete("billing", [PARTITION], current={PARTITION: in_target})
    assert written == ([9, "deleted"] if follows else [9])
