"""Membership changes by joint consensus (Ongaro's dissertation, chapter 4).

Changing voters takes two entries: the joint membership and, once that commits, the final one. Changing only
learners takes one. A membership takes effect when its entry is appended and reverts if the entry is truncated. A
leader runs one change at a time, and only after committing an entry of its own term.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from plait.common.plural import plural
from plait.wire.errors import BadRequest, Unavailable
from replication.machine.interface import KIND_MEMBERSHIP, Entry, Role
from replication.raft import leader, quiescence
from replication.raft.membership import MEMBERS_MAX, Membership, decode_membership
from replication.raft.messages import Removed, VoteRequest
from replication.raft.progress import ReplicationMode

if TYPE_CHECKING:
    from replication.raft.core import RaftCore


def begin(core: RaftCore, now_ns: int, voters: Mapping[int, int], learners: Mapping[int, int]) -> int:
    """Append the first entry of a membership change and return its index.

    Raises BadRequest for an invalid membership and Unavailable if the change cannot start yet.
    """
    if not voters or voters.keys() & learners.keys() or len(voters) + len(learners) > MEMBERS_MAX:
        raise BadRequest(
            f"invalid membership (voters {sorted(voters)}, learners {sorted(learners)}): a group needs 1 "
            f"to {MEMBERS_MAX} members and at least one voter, and no replica can be both voter and "
            "learner"
        )
    if core.commit < core.first_of_term:  # it has not committed an entry of its own term yet
        raise Unavailable("the leader is new; the members were not changed; try again")
    if core.membership_index > core.commit or core.membership.joint:
        raise Unavailable("another membership change is in progress; the members were not changed; try again")
    for voter in voters:
        _check_caught_up(core, now_ns, voter)
    quiescence.mark_active(core, now_ns)  # wakes the group if it is idle
    return _append(core, now_ns, core.membership.begin_change(voters, learners))


def appended(core: RaftCore, now_ns: int, entries: Sequence[Entry]) -> None:
    """Apply any membership changes among newly appended entries, without waiting for them to commit."""
    changes = [entry for entry in entries if entry.kind == KIND_MEMBERSHIP]
    if changes:
        core.memberships += [(entry.index, decode_membership(entry.payload)) for entry in changes]
        clear_removed_if_member(core)
        on_membership_changed(core, now_ns)


def clear_removed_if_member(core: RaftCore) -> None:
    """Let a removed replica start elections again if it has been added back to the group."""
    if core.replica in core.membership:
        core.removed = False


def truncated(core: RaftCore, index: int) -> None:
    """Revert the memberships whose entries came after `index` and were truncated."""
    changed = False
    while core.memberships and core.membership_index > index:
        core.memberships.pop()
        changed = True
    if changed:
        core.output.membership = core.membership


def on_membership_changed(core: RaftCore, now_ns: int) -> None:
    """Put the new membership in the core's output and, on a leader, update the followers it tracks."""
    core.output.membership = core.membership
    if core.role is Role.LEADER:
        leader.sync_progress(core, now_ns)


def committed(core: RaftCore, now_ns: int) -> None:
    """Continue or finish a membership change after the leader's commit index advanced."""
    if core.membership_index > core.commit:  # the entry with the latest membership is not committed yet
        return
    if core.membership.joint:
        _append(core, now_ns, core.membership.leave_joint())
        return
    # The final membership is committed, so tell the replicas that it has removed.
    for replica in core.leaving:
        if replica != core.replica:
            core.send(Removed(core.replica, replica, core.term, core.membership_index))
    core.leaving = []
    if core.replica not in core.membership.voters:
        leader.step_down(core, now_ns)


def resend_removed(core: RaftCore, request: VoteRequest) -> None:
    """Tell a removed replica that still requests votes that it was removed, so it stops starting elections."""
    may_be_member = request.source in core.membership or core.membership_index > core.commit
    # A pre-vote from a replica in this leader's term carries `core.term + 1`. With a term above that, this leader
    # is out of date, and its membership may be too.
    if core.role is Role.LEADER and not may_be_member and request.term <= core.term + 1:
        core.send(Removed(core.replica, request.source, core.term, core.membership_index))


def on_removed(core: RaftCore, now_ns: int, removed: Removed) -> None:
    """Stop campaigning, because a committed membership no longer includes this replica."""
    # Act only if the notice is newer than this replica's own membership, or agrees with it. Otherwise a later
    # membership has added this replica back.
    if removed.index > core.membership_index or core.replica not in core.membership:
        core.removed = True
        core.election_ns = None
        # `candidate` is the election phase: "pre", "real", or "" for none. A pre-vote leaves the role FOLLOWER.
        if core.role is Role.FOLLOWER and core.candidate:
            core.candidate = ""  # abandons its pre-vote


def _append(core: RaftCore, now_ns: int, membership: Membership) -> int:
    index = core.log.last_index + 1
    former = core.membership
    # The entry has no records, so its record count is 0 and the log's offset does not advance.
    entry = Entry(index, core.term, KIND_MEMBERSHIP, core.log.last_offset, 0, membership.encode())
    leader.append(core, now_ns, [entry])
    core.memberships.append((index, membership))
    core.leaving = [replica for replica in former.members() if replica not in membership]
    on_membership_changed(core, now_ns)
    return index


def _check_caught_up(core: RaftCore, now_ns: int, voter: int) -> None:
    """Raise Unavailable unless a new voter is a live, undamaged learner that has nearly caught up.

    Promoting any other replica could cost the group its quorum or leave it without an electable leader.
    """
    if core.membership.is_voter(voter):
        return
    progress = core.progress.get(voter)
    if progress is None or voter not in core.membership.learners:
        raise Unavailable(
            f"replica {voter} is not a learner yet; the members were not changed; add it as a learner first"
        )
    lag = core.log.last_index - progress.match
    if progress.mode is not ReplicationMode.REPLICATE or lag > core.settings.promotion_entries:
        raise Unavailable(
            f"replica {voter} lacks {plural(lag, 'entry', 'entries')}; the members were not changed; "
            "try again when it has caught up"
        )
    silent = progress.node in core.down or not leader.is_active(core, now_ns, progress)
    if silent or progress.damaged:
        reason = "has damaged storage" if progress.damaged else "is silent"
        raise Unavailable(
            f"replica {voter} {reason}; the members were not changed; try again when it has recovered"
        )
