"""Invariants of RaftCore, which tests check after every input."""

from __future__ import annotations

from replication.machine.interface import Role
from replication.raft.core import RaftCore
from replication.raft.progress import ReplicationMode


def check(core: RaftCore) -> None:
    """Raise AssertionError naming the first violated invariant."""
    if core.role is Role.FENCED:
        return  # a fenced replica sends nothing, so its log no longer matters
    log = core.log
    # The snapshot may be ahead of the commit index until `installed` is called.
    snapshot_committed = log.snapshot_index <= core.commit or core.installing is not None
    _require(core, snapshot_committed and core.commit <= log.last_index, "snapshot <= commit <= last")
    _require(core, core.applied_index <= core.commit, "applied <= commit")
    _require(core, core.stable_index <= log.last_index, "stable <= last")
    _require(core, core.durable_term <= core.term, "the durable term is not ahead")
    _require(core, log.last_term <= core.term, "no entry of a later term")
    indexes = [index for index, _ in core.memberships]
    _require(core, indexes == sorted(set(indexes)), "membership indexes increase")
    _require(core, not indexes or indexes[-1] <= log.last_index, "memberships are within the log")
    _require(core, all(index > core.commit for index in indexes[1:]), "one membership at or below the commit")
    _require(
        core, all(core.held[at][0] <= core.held[at + 1][0] for at in range(len(core.held) - 1)), "held in order"
    )
    if core.role is Role.LEADER:
        _check_leader(core)
    else:
        _require(core, not core.progress, "only a leader tracks progress")
        _require(
            core, not core.uncommitted and not core.uncommitted_bytes, "only a leader counts uncommitted bytes"
        )
        _require(core, not core.transferring_to, "only a leader transfers leadership")
        _require(core, len(core.reads) == 0, "only a leader has reads")
    if core.candidate:
        _require(core, core.role is Role.FOLLOWER and core.leader == 0, "a candidate has no leader")
        _require(core, core.candidate == "pre" or core.vote == core.replica, "a candidate voted for itself")


def _check_leader(core: RaftCore) -> None:
    _require(core, core.leader == core.replica and not core.candidate, "a leader knows itself")
    _require(core, core.vote == core.replica, "a leader voted for itself")
    _require(core, core.log.last_term == core.term, "a leader's log ends in its term")
    _require(core, core.installing is None, "a leader installs nothing")
    members = core.membership.members()
    _require(core, core.progress.keys() == members.keys() - {core.replica}, "a leader tracks all members")
    _require(core, core.uncommitted_bytes == sum(size for _, size in core.uncommitted), "uncommitted bytes add up")
    for progress in core.progress.values():
        _require(core, progress.match < progress.next, "match < next")
        _require(core, progress.match <= core.log.last_index, "match <= last")
        _require(core, progress.next <= core.log.last_index + 1, "next <= last + 1")
        _require(core, progress.window_bytes == sum(size for _, size in progress.window), "the window adds up")
        _require(
            core,
            not progress.window or progress.mode is ReplicationMode.REPLICATE,
            "a window only when replicating",
        )
        _require(core, len(progress.window) <= core.settings.window_messages, "the window is bounded")
    if core.asleep:
        awake = [
            p
            for p in core.progress.values()
            if not p.asleep and p.node not in core.down and p.mode is not ReplicationMode.LOST
        ]
        _require(core, not awake, "all live followers of a quiesced leader are quiesced")
        _require(core, core.commit == core.log.last_index, "a quiesced group has no uncommitted entries")


def _require(core: RaftCore, condition: bool, invariant: str) -> None:
    assert condition, f"replica {core.replica} in term {core.term}: not true that {invariant}"
