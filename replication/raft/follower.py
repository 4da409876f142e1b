"""Raft follower: replicates the leader's log and acknowledges entries once they are durable.

If an Append's previous entry matches, the follower truncates conflicting entries and appends the missing ones.
Otherwise it rejects the Append with a hint of where the logs may match.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from replication.machine.interface import Entry, Role
from replication.raft import conf_change, elections
from replication.raft.log import last_possible_match
from replication.raft.membership import Membership
from replication.raft.messages import (
    Append,
    AppendResponse,
    Heartbeat,
    HeartbeatResponse,
    Lost,
    SnapshotOffer,
    TimeoutNow,
)

if TYPE_CHECKING:
    from replication.raft.core import RaftCore


def on_append(core: RaftCore, now_ns: int, append: Append) -> None:
    """Handle AppendEntries. An empty Append is a probe that only checks whether the logs match."""
    if not accept_leader(core, now_ns, append.source) or core.installing is not None:
        return
    entries = append.entries
    last = append.previous_index + len(entries)
    if append.previous_index < core.commit:
        shared = min(last, core.commit) - append.previous_index
        shared_term = entries[shared - 1].term if shared else append.previous_term
        if _stop_if_contradicted(core, now_ns, append.previous_index + shared, shared_term):
            return
        # Committed entries are identical on both sides, so skip them and the consistency check.
        entries = entries[core.commit - append.previous_index :]
    elif core.log.term_at(append.previous_index) != append.previous_term:
        if not _stop_if_contradicted(core, now_ns, append.previous_index, append.previous_term):
            _reject(core, append)
        return
    if entries and not _merge_entries(core, now_ns, append, entries):
        return
    if append.commit > core.commit:
        core.commit_to(max(core.commit, min(append.commit, last)))
    response = AppendResponse(
        core.replica, append.source, core.term, append.sequence, True, last, 0, 0, core.damaged
    )
    core.send_durable(response)


def on_heartbeat(core: RaftCore, now_ns: int, beat: Heartbeat) -> None:
    """Advance the commit index from a heartbeat and respond."""
    if not accept_leader(core, now_ns, beat.source):
        return
    if core.commit < beat.commit <= core.log.last_index and core.installing is None:
        core.commit_to(beat.commit)
    core.send(HeartbeatResponse(core.replica, beat.source, core.term, beat.read))


def on_snapshot_offer(core: RaftCore, now_ns: int, offer: SnapshotOffer) -> None:
    """Request installation of the offered snapshot, or acknowledge it if the log already covers it."""
    if not accept_leader(core, now_ns, offer.source):
        return
    if core.installing is not None or _stop_if_contradicted(core, now_ns, offer.index, offer.index_term):
        return
    known = offer.index <= core.commit or core.log.term_at(offer.index) == offer.index_term
    hidden = core.log.term_at(offer.index) is None and core.commit < offer.index < core.log.last_index
    unsafe = hidden and offer.index_term <= core.log.last_term  # installing could drop acknowledged entries
    if core.damaged and (offer.index < core.log.snapshot_index or unsafe):
        report_status(core)  # ask the leader for a newer snapshot
        return
    if not known and not _may_replace_log(core, offer):
        return
    if core.damaged or not known:
        core.installing = offer
        core.output.install = offer
        return
    if offer.index > core.commit:
        core.commit_to(offer.index)
    core.send_durable(
        AppendResponse(core.replica, offer.source, core.term, offer.sequence, True, offer.index, 0, 0, False)
    )


def installed(core: RaftCore, now_ns: int, index: int, membership: Membership) -> None:
    """Update the indexes and membership after a snapshot was installed."""
    core.installing = None
    assert core.log.snapshot_index == index, "the snapshot must already be in the log"
    if core.log.last_term > core.term:  # the sender had a newer snapshot than it offered, from a later term
        core.become_follower(now_ns, core.log.last_term, 0)
    core.reset_stable(index)
    later = [item for item in core.memberships if index < item[0] <= core.log.last_index]
    core.memberships = [(index, membership), *later]
    conf_change.clear_removed_if_member(core)
    core.commit = max(core.commit, index)
    core.commit_to(core.commit)
    core.applied_index = max(core.applied_index, index)
    conf_change.on_membership_changed(core, now_ns)
    if core.election_ns is None and not core.asleep and core.role is Role.FOLLOWER:
        elections.reset_timer(core, now_ns)
    report_status(core)


def report_status(core: RaftCore) -> None:
    """Send the leader an unsolicited response with this replica's commit index and damage flag."""
    if core.role is Role.FOLLOWER and core.leader not in (0, core.replica) and core.installing is None:
        response = AppendResponse(core.replica, core.leader, core.term, 0, True, core.commit, 0, 0, core.damaged)
        core.send_durable(response)


def on_timeout_now(core: RaftCore, now_ns: int, request: TimeoutNow) -> None:
    """Campaign immediately to complete a leadership transfer."""
    if core.role is Role.FOLLOWER and elections.may_campaign(core):
        elections.campaign(core, now_ns, transfer=True)


def on_lost(core: RaftCore, now_ns: int, lost: Lost) -> None:
    """Stop this replica permanently, because the leader found it missing entries it had acknowledged."""
    core.lost = True
    core.fence(
        now_ns,
        f"entries up to {lost.index} were acknowledged and are not here: this disk was rolled back; "
        "replace the replica under a new id",
    )


def accept_leader(core: RaftCore, now_ns: int, leader: int) -> bool:
    """Record contact from the leader. If the term has a different leader, stop this replica and return False."""
    if core.role is Role.LEADER or core.leader not in (0, leader):
        core.fence(now_ns, f"replicas {core.leader} and {leader} both lead term {core.term}")
        return False
    if core.candidate:
        core.become_follower(now_ns, core.term, leader)
    core.leader = leader
    core.heard_ns = now_ns
    if core.down:  # the leader's node is up, whatever the peer links reported
        core.down.pop(core.membership.members().get(leader, 0), None)
    core.election_ns = now_ns + core.election_timeout_ns()
    return True


def _stop_if_contradicted(core: RaftCore, now_ns: int, index: int, term: int) -> bool:
    """Stop this replica and return True if the leader's entry at `index`, of `term`, contradicts a committed one.

    That happens only if the leader was elected with the vote of a disk that has forgotten entries.
    """
    if index > core.commit or core.damaged:
        return False
    log = core.log
    if index >= log.snapshot_index:
        core.contradicted = log.term_at(index) not in (term, None)
    else:  # the entry's term is no longer known, but terms never fall within a log
        core.contradicted = term > (log.term_at(log.snapshot_index) or term)
    if core.contradicted:
        core.fence(now_ns, f"the leader contradicts entry {index}, which is committed")
    return core.contradicted


def _may_replace_log(core: RaftCore, offer: SnapshotOffer) -> bool:
    """Return whether a snapshot may replace the uncommitted entries, of a log that lacks its last entry."""
    log = core.log
    is_conflict = offer.index <= log.last_index or offer.index_term < log.last_term
    is_continued = not is_conflict and offer.index_term == log.last_term  # one leader wrote both
    if core.may_discard is None or is_continued or core.commit == log.last_index:
        return True
    return core.may_discard(core.commit + 1, is_conflict)


def _merge_entries(core: RaftCore, now_ns: int, append: Append, entries: Sequence[Entry]) -> bool:
    """Append entries, truncating conflicts. Return False if log damage or `may_discard` prevents it."""
    log = core.log
    known = 0
    for position, entry in enumerate(entries):
        if entry.index > log.last_index:
            break
        term = log.term_at(entry.index)
        if term == entry.term:
            known = position + 1  # earlier entries match too (Log Matching Property)
        elif term is not None:
            if known < position:
                break  # damage hides where the logs diverge
            if core.may_discard is not None and not core.may_discard(entry.index, True):
                return False
            core.truncate_after(entry.index - 1)
            break
    if known:
        entries = entries[known:]
    if entries and entries[0].index <= log.last_index:
        _reject(core, append)  # do not truncate: acknowledged entries may follow the damage
        return False
    if entries:
        core.write(entries)
        conf_change.appended(core, now_ns, entries)
    return True


def _reject(core: RaftCore, append: Append) -> None:
    """Reject an Append with a hint of where the logs may match, so the leader need not probe every index."""
    hint = last_possible_match(core.log, min(append.previous_index, core.log.last_index), append.previous_term)
    term = core.log.term_at(hint)
    core.send(
        AppendResponse(
            core.replica,
            append.source,
            core.term,
            append.sequence,
            False,
            append.previous_index,
            hint,
            term if term is not None else 0,
            core.damaged,
        )
    )
