"""Confirms the catalogue's leadership for a read by asking only its voters.

The catalogue's Raft group has a few voters, and the other nodes are learners. An idle group *sleeps*: it sends no
heartbeats. Raft's own ReadIndex wakes it, and putting it to sleep again takes a message to every node, including
the learners.

Here the leader only asks the other voters for their current terms, and the group stays asleep. Each answer is a
`Witness`. If a majority is still in the leader's term, no other leader can have committed anything newer.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from node.raft_groups.command_replica import CommandReplica
from replication.group.driver import Group
from replication.group.witness import Witness, is_confirmed_by, witness_of
from replication.peers.channels import ReceivedResponse, Response
from replication.peers.peers import Peers
from replication.runtime.peer_messages import Message, acknowledged
from replication.runtime.promise import Promise, all_of, resolved

CHANNEL = "catalogue-term"
TIMEOUT_MS = 500


class AskTerm(Message):
    """The response's head is the voter's `Witness`. It is empty if the voter has failed or knows no leader."""


class VoterReads:
    def __init__(self, peers: Peers, replica: CommandReplica) -> None:
        self._peers = peers
        self._replica = replica
        peers.serve(CHANNEL, self._serve)

    def confirm(self) -> Promise[bool]:
        """Resolve to whether this node has applied all that was committed. If not, ReadIndex has to decide."""
        group = self._replica.group
        if group is None or not group.ready:
            return resolved(False)
        if not group.membership.learners:  # nothing to gain: ReadIndex then also involves only the voters
            return resolved(False)
        if is_confirmed_by(group):  # no witness is needed if this node is the only voter
            return resolved(True)
        confirmed: Promise[bool] = Promise()
        witnesses: list[Witness] = []
        others = [node for replica, node in group.membership.voters.items() if replica != group.replica]
        calls = [self._peers.call(node, CHANNEL, AskTerm().to_head(), timeout_ms=TIMEOUT_MS) for node in others]
        for call in calls:
            call.then(partial(_on_answer, group, witnesses, confirmed))
        all_of(calls).then(lambda _: confirmed.resolve(False))  # ignored if a majority has decided
        return confirmed

    def _serve(self, node: int, head: list[Any], payload: memoryview) -> Promise[Response]:
        witness = witness_of(self._replica.group)
        if witness is None:
            return acknowledged()  # an empty response
        return resolved((list(witness), ()))


def _on_answer(
    group: Group, witnesses: list[Witness], confirmed: Promise[bool], answer: Promise[ReceivedResponse]
) -> None:
    """Record a voter's term, and decide once a majority has answered."""
    if answer.error is not None:
        return
    head, _ = answer.result()
    if not head:
        return
    witnesses.append(Witness(*head))
    answered = len(witnesses) + 1  # with this node
    if 2 * answered > len(group.membership.voters):
        confirmed.resolve(is_confirmed_by(group, *witnesses))
