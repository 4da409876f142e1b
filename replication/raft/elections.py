"""Leader election: pre-votes, votes and terms.

After an election timeout, a follower runs a pre-vote, which changes no replica's term or vote (dissertation 9.6).
If it wins, it becomes a candidate. Vote requests are sent only once the new term and the candidate's own vote are
durable, because a candidate that forgot them could win the same term twice.

A replica votes at most once per term, and only for a candidate whose log is at least as up to date as its own.

`core.candidate` is the phase: "pre" in the pre-vote, "real" in the vote, and "" outside an election. In
`core.leader` and `core.vote`, 0 means none.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replication.machine.interface import Role
from replication.raft import conf_change, leader
from replication.raft.messages import (
    Append,
    Heartbeat,
    Message,
    Quiesce,
    QuiesceResponse,
    SnapshotOffer,
    VoteRequest,
    VoteResponse,
)
from replication.raft.quorum import VoteResult, tally
from replication.runtime.environment import NS_PER_MS

if TYPE_CHECKING:
    from replication.raft.core import RaftCore


def reset_timer(core: RaftCore, now_ns: int, *, eager: bool = False) -> None:
    """Restart the election timer. `eager` shortens the timeout, and a group's only voter times out at once."""
    if _is_sole_voter(core):
        core.election_ns = now_ns
    elif eager:
        core.election_ns = now_ns + core.random.randrange(core.settings.beat_ms * NS_PER_MS)
    else:
        core.election_ns = now_ns + core.election_timeout_ns()


def on_election_timeout(core: RaftCore, now_ns: int) -> None:
    if core.candidate == "real" and core.durable_term < core.term:
        # The disk has not saved this election's term yet. Keep waiting, because a new term would take as long.
        core.election_ns = now_ns + core.election_timeout_ns()
        return
    former_leader = core.leader
    core.leader = 0
    if may_campaign(core):
        campaign(core, now_ns)
        return
    core.candidate = ""
    core.election_ns = None  # until a message restarts the timer
    # The leader may have stopped its heartbeats because the group is idle (quiescence.py), so ask it to resume.
    if former_leader:
        core.send(QuiesceResponse(core.replica, former_leader, core.term, core.log.last_index, agreed=False))


def postpone(core: RaftCore, now_ns: int, limit_ms: int) -> None:
    """Extend an expired election timeout, unless the leader has been silent for `limit_ms`."""
    if core.election_ns is None or now_ns < core.election_ns:
        return
    # If the timer fired late, this node was stalled. That time must not count as the leader's silence, so move
    # `heard_ns`, when the leader was last heard, forward by as much.
    stalled_ns = now_ns - core.election_ns
    core.heard_ns = min(core.heard_ns + stalled_ns, now_ns)
    if now_ns - core.heard_ns < limit_ms * NS_PER_MS:
        # The extension is short, in case the leader's node turns out to be down.
        # It is random, so that the followers do not split the vote.
        core.election_ns = now_ns + 1 + core.random.randrange(core.settings.election_ms * NS_PER_MS // 2)


def may_campaign(core: RaftCore) -> bool:
    """Return whether this replica is an intact voter that may stand for election.

    A voter removed by an uncommitted change still qualifies, since it may hold the only copy of that change.
    """
    if core.damaged or core.installing is not None or core.removed:  # `installing` is a snapshot in progress
        return False
    if (core.log.last_term, core.log.last_index) < core.floor.last_entry:
        return False
    if core.membership.is_voter(core.replica):
        return True
    uncommitted = core.membership_index > core.commit
    if not uncommitted or len(core.memberships) < 2:
        return False
    _, previous_membership = core.memberships[-2]
    return previous_membership.is_voter(core.replica)


def awaits_votes(core: RaftCore) -> bool:
    """Return whether this replica campaigns and a voter on a live node has yet to respond."""
    if not core.candidate:
        return False
    nodes = core.membership.members()
    for voters in core.membership.voter_sets():
        if any(voter not in core.votes and nodes[voter] not in core.down for voter in voters):
            return True
    return False


def campaign(core: RaftCore, now_ns: int, *, transfer: bool = False) -> None:
    """Start an election with a pre-vote, which is skipped for a leadership transfer."""
    core.leader = 0
    core.votes = {}
    core.election_ns = now_ns + core.election_timeout_ns()
    if transfer:
        _become_candidate(core, transfer=True)
    else:
        core.candidate = "pre"
        _request_votes(core, core.term + 1, pre=True, transfer=False)
        record_vote(core, now_ns, core.replica, granted=True)


def record_vote(core: RaftCore, now_ns: int, voter: int, *, granted: bool) -> None:
    """Record a vote and act on the result if the election is decided."""
    core.votes.setdefault(voter, granted)
    result = tally(core.membership.voter_sets(), core.votes)
    if result is VoteResult.WON and core.candidate == "pre":
        if may_campaign(core):
            _become_candidate(core, transfer=False)
        else:
            core.candidate = ""  # for example, damage was found during the pre-vote
    elif result is VoteResult.WON and core.candidate == "real":
        leader.become_leader(core, now_ns)
    elif result is VoteResult.LOST:
        core.candidate = ""


def on_vote_request(core: RaftCore, now_ns: int, request: VoteRequest) -> None:
    conf_change.resend_removed(core, request)  # if the sender was removed from the group, the leader tells it so
    granted = _would_vote(core, now_ns, request)
    if request.pre:
        rival_has_lower_id = core.candidate == "pre" and request.source < core.replica
        if granted and rival_has_lower_id and core.settings.yields:
            core.candidate = ""  # give way, or both would win their pre-votes and then split the vote
        # A grant repeats the proposed term. A refusal has this replica's own term, which the sender may lack.
        term = request.term if granted else core.term
        core.send(VoteResponse(core.replica, request.source, term, granted, pre=True))
        return
    if not granted:
        core.send(VoteResponse(core.replica, request.source, core.term, granted=False, pre=False))
        return
    if core.vote == 0:  # otherwise this replica has already voted for the sender, and only repeats its response
        core.vote = request.source
        core.vote_unsaved = True
        core.candidate = ""
        core.write()
        reset_timer(core, now_ns)
    core.send_durable(VoteResponse(core.replica, request.source, core.term, granted=True, pre=False))


def on_vote_response(core: RaftCore, now_ns: int, response: VoteResponse) -> None:
    """Count a vote or pre-vote response if this replica is currently collecting that kind."""
    if response.pre and response.granted and response.term != core.term + 1:
        return  # from an earlier pre-vote
    if core.candidate == ("pre" if response.pre else "real"):
        record_vote(core, now_ns, response.source, granted=response.granted)


def on_higher_term(core: RaftCore, now_ns: int, message: Message) -> bool:
    """Adopt a message's higher term, except for pre-votes. Return whether to go on handling the message."""
    if isinstance(message, VoteRequest):
        if message.pre:
            return True
        if _has_active_leader(core, now_ns, message):
            return False  # ignore candidates that would disrupt a healthy leader
    elif isinstance(message, VoteResponse) and message.pre and message.granted:
        # A granted pre-vote repeats the term that this replica proposed, so that term is not adopted.
        if message.term == core.term + 1:
            on_vote_response(core, now_ns, message)
        return False
    from_leader = isinstance(message, (Append, Heartbeat, SnapshotOffer, Quiesce))
    core.become_follower(now_ns, message.term, message.source if from_leader else 0)
    return True


def _would_vote(core: RaftCore, now_ns: int, request: VoteRequest) -> bool:
    """Return whether to grant a vote or pre-vote. A pre-vote carries the term that its sender would start."""
    if request.last_term < core.log.last_term:
        return False
    if request.last_term == core.log.last_term and request.last_index < core.log.last_index:
        return False
    if (request.last_term, request.last_index) < core.floor.last_entry:
        return False
    if request.pre:
        return request.term > core.term and not _has_active_leader(core, now_ns, request)
    if core.vote:
        return core.vote == request.source
    return core.leader == 0 and core.role is Role.FOLLOWER


def _has_active_leader(core: RaftCore, now_ns: int, request: VoteRequest) -> bool:
    """Return whether a leader other than the candidate is active, which makes an election unnecessary."""
    if request.transfer or core.leader in (0, request.source):
        return False
    # An idle group that is `asleep` sends no heartbeats, so its leader's silence means nothing.
    if core.role is Role.LEADER or core.asleep:
        return True
    return now_ns - core.heard_ns < core.settings.election_ms * NS_PER_MS


def _is_sole_voter(core: RaftCore) -> bool:
    membership = core.membership
    return list(membership.voters) == [core.replica] and not membership.joint and may_campaign(core)


def _become_candidate(core: RaftCore, *, transfer: bool) -> None:
    """Start a new term. The candidate counts its own vote and sends requests only once that vote is durable."""
    core.term += 1
    core.vote = core.replica
    core.vote_unsaved = True
    core.candidate = "real"
    core.votes = {}
    core.write()
    _request_votes(core, core.term, pre=False, transfer=transfer)


def _request_votes(core: RaftCore, term: int, *, pre: bool, transfer: bool) -> None:
    # During a membership change there are two sets of voters. A voter in both gets one request.
    targets = {voter: None for voters in core.membership.voter_sets() for voter in voters}
    for voter in targets:
        if voter == core.replica:
            continue
        request = VoteRequest(
            core.replica, voter, term, core.log.last_index, core.log.last_term, pre=pre, transfer=transfer
        )
        if pre:
            core.send(request)
        else:
            core.send_durable(request)
