"""Quiescence: idle Raft groups stop their heartbeats and timers. A quiesced replica is `asleep`.

After an idle heartbeat with all live followers caught up, the leader sends Quiesce, and quiesces once they
all agree. A new message or request wakes the group, as does losing its leader or quorum, or a member's return.

Quiesced replicas rely on the peer links to detect a failed leader or a lost quorum. Safety does not depend on
this, because reads and writes still need a quorum.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from replication.machine.interface import Role
from replication.raft import elections, follower
from replication.raft.messages import Quiesce, QuiesceResponse
from replication.raft.progress import Progress, ReplicationMode
from replication.raft.quorum import has_quorum
from replication.runtime.environment import NS_PER_MS

if TYPE_CHECKING:
    from replication.raft.core import RaftCore


def maybe_quiesce(core: RaftCore, now_ns: int) -> bool:
    """Ask followers to quiesce if the group has been idle long enough. Return True to skip this heartbeat."""
    if not _idle(core):
        core.idle_heartbeats = 0
        return False
    core.idle_heartbeats += 1
    if core.idle_heartbeats <= core.settings.quiet_beats:
        return False
    awake = [progress for progress in _live_followers(core) if not progress.asleep]
    for progress in awake:
        core.send(Quiesce(core.replica, progress.replica, core.term, core.log.last_index))
    core.asleep = not awake  # the leader quiesces last
    return True


def mark_active(core: RaftCore, now_ns: int) -> None:
    """Restart the countdown to quiescence, and resume the replica's timers if they were paused."""
    core.idle_heartbeats = 0
    if core.asleep:
        wake(core, now_ns)
    elif core.role is Role.LEADER:
        for progress in core.progress.values():
            progress.asleep = False


def on_request(core: RaftCore, now_ns: int) -> None:
    """Like `mark_active`, for a leader that is about to send to every follower.

    If the leader was quiesced, the request's messages take the place of the heartbeat that waking makes due, and
    count as the first idle one. A lone request then costs two rounds of messages instead of four.
    """
    was_asleep = core.asleep
    mark_active(core, now_ns)
    if was_asleep:
        core.heartbeat_due_ns = now_ns + core.settings.beat_ms * NS_PER_MS
        core.idle_heartbeats = 1


def wake(core: RaftCore, now_ns: int) -> None:
    """Leave quiescence and restart the timers."""
    core.asleep = False
    if core.role is not Role.LEADER:
        core.heard_ns = now_ns  # node heartbeats stood in for the leader's until now
        elections.reset_timer(core, now_ns)
        return
    core.idle_heartbeats = 0
    core.heartbeat_due_ns = now_ns
    for progress in core.progress.values():
        progress.asleep = False
        progress.heard_ns = now_ns


def wake_leader(core: RaftCore) -> None:
    """Ask the leader of a waking follower to resume its heartbeats, or their absence would start an election."""
    if core.role is not Role.LEADER and core.leader:
        core.send(QuiesceResponse(core.replica, core.leader, core.term, core.log.last_index, agreed=False))


def node_down(core: RaftCore, now_ns: int, node: int) -> None:
    """Handle a node failure. A leader wakes if it lost its quorum; a follower without leader campaigns early."""
    if core.role is Role.LEADER:
        if core.asleep and not _is_quorum(core, _live_followers(core)):
            wake(core, now_ns)
        return
    if core.leader == 0 or core.membership.members().get(core.leader) != node:
        return  # no leader is known, or it is on another node
    core.asleep = False
    core.leader = 0
    soon = now_ns + core.random.randrange(core.settings.election_ms * NS_PER_MS)
    core.election_ns = soon if core.election_ns is None else min(core.election_ns, soon)


def on_quiesce(core: RaftCore, now_ns: int, sleep: Quiesce) -> None:
    """Pause this follower's timers if it has the leader's whole log safely on disk, and tell the leader."""
    if not follower.accept_leader(core, now_ns, sleep.source):
        return
    has_whole_log = core.stable_index == core.log.last_index == sleep.index
    is_intact = not core.damaged and core.installing is None
    agreed = has_whole_log and is_intact and not core.held  # `held` has the responses that wait for a sync
    if agreed:
        core.commit_to(max(core.commit, sleep.index))
    core.asleep = agreed
    core.send(QuiesceResponse(core.replica, sleep.source, core.term, sleep.index, agreed))


def on_quiesce_response(core: RaftCore, now_ns: int, response: QuiesceResponse) -> None:
    """Record a follower's response to Quiesce, and quiesce once all live followers have agreed."""
    progress = core.progress.get(response.source)
    if core.role is not Role.LEADER or progress is None:
        return
    progress.heard_ns = now_ns
    has_sent_quiesce = core.idle_heartbeats > core.settings.quiet_beats
    if core.asleep and not response.agreed:
        wake(core, now_ns)  # the follower is awake and needs heartbeats
        return
    # Ignore a refusal, or an answer that is outdated because the group has been active since.
    if not has_sent_quiesce or response.index != core.log.last_index or not response.agreed:
        if response.agreed:
            core.heartbeat_due_ns = now_ns  # the follower quiesced but the group did not; wake it with a heartbeat
        return
    progress.asleep = True
    core.asleep = all(live.asleep for live in _live_followers(core))


def _idle(core: RaftCore) -> bool:
    """Return whether the leader has nothing in progress, and all its live followers are caught up."""
    may_sleep = core.settings.sleeps and core.progress and core.ready  # `progress` is empty without followers
    if not may_sleep:
        return False
    is_busy = core.damaged or core.transferring_to or len(core.reads) > 0
    if is_busy:
        return False
    last = core.log.last_index
    # All entries must be applied, and no change of members may be in progress.
    if core.applied_index != last or core.membership_index > core.commit or core.membership.joint:
        return False
    live = _live_followers(core)
    # Without a quorum the leader's timer must keep running, so that it steps down.
    return _is_quorum(core, live) and all(
        progress.mode is ReplicationMode.REPLICATE and progress.match == last and not progress.damaged
        for progress in live
    )


def _is_quorum(core: RaftCore, followers: list[Progress]) -> bool:
    up = {core.replica, *(progress.replica for progress in followers)}
    return has_quorum(core.membership.voter_sets(), lambda voter: voter in up)


def _live_followers(core: RaftCore) -> list[Progress]:
    """Return the followers on live nodes. The others wake the group when their node comes back."""
    return [
        progress
        for progress in core.progress.values()
        if progress.node not in core.down and progress.mode is not ReplicationMode.LOST
    ]
