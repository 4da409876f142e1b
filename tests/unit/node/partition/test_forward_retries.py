"""A retried forwarded publish is stored once, whatever state the first attempt is in."""

from __future__ import annotations

import pytest

from cluster.admission.limits import NodePressure
from cluster.admission.partition import PartitionAdmission
from cluster.catalogue.cluster_settings import ClusterSettings, limits_of
from cluster.model.topic_settings import Settings, settings_from
from node.partition.mailbox import Published
from node.partition.publish import Publish, PublishHandler
from node.records.entries import KEEPS_SENDERS, batch_of, encode_batch
from node.state.forward_dedup import FORWARD_WINDOW, ForwardId
from node.state.machine import PartitionState
from plait.wire.batch import encode_batch as batch_with
from plait.wire.batch import read_header
from plait.wire.errors import Closed, NotLeader, OutcomeUnknown, Overloaded
from replication.machine.interface import Entry

BLOCKED = settings_from("queue", {"max_backlog_records": 1, "overflow": "block"})
REFUSING = settings_from("queue", {"max_backlog_records": 1})


class Leader:
    """The publishing side of one partition; `commit` applies what is proposed."""

    def __init__(self, settings: Settings, state: PartitionState | None = None) -> None:
        self.state = state or PartitionState(is_queue=True)
        self.publishing = PublishHandler(
            "jobs/0",
            0,
            self.state,
            PartitionAdmission(limits_of(settings, ClusterSettings()), NodePressure(), 0),
        )
        self.publishing.begin_term(1_000)
        self.index = 0

    def send(self, origin: ForwardId, client: str = "node 2.1/c") -> Publish:
        batch = batch_with([b"x"], 1_000)
        publish = Publish(batch, read_header(batch), client, origin)
        self.publishing.offer(publish, 0)
        return publish

    def commit(self) -> None:
        proposals, self.publishing.proposals = self.publishing.proposals, []
        for proposal, publish in proposals:
            self.index += 1
            entry = Entry(
                self.index, 1, proposal.kind, proposal.base_offset, proposal.record_count, proposal.payload
            )
            ((offset, stamp_ms),) = self.state.apply(entry)
            self.publishing.on_committed(publish, offset, stamp_ms, 0)


def test_retry_of_an_uncommitted_publish_is_not_proposed_again() -> None:
    leader = Leader(settings_from("queue", {}))
    first, again = leader.send((7, 1)), leader.send((7, 1))
    assert len(leader.publishing.proposals) == 1
    leader.commit()
    assert first.promise.result() == again.promise.result() == Published(0, 0, 1_000, 0, False)


def test_retry_at_a_new_leader_gets_the_original_result() -> None:
    leader = Leader(settings_from("queue", {}))
    leader.send((7, 1))
    leader.send((7, 2))
    leader.commit()
    follower = PartitionState(is_queue=True)
    follower.restore(leader.state.snapshot())
    again = Leader(settings_from("queue", {}), follower).send((7, 2))
    assert again.promise.result() == Published(0, 1, 1_000, 0, False)


def test_retry_of_a_blocked_publish_shares_its_outcome() -> None:
    leader = Leader(BLOCKED)
    leader.send((7, 1))
    leader.commit()
    first, again = leader.send((7, 2)), leader.send((7, 2))
    assert not first.promise.done
    assert not again.promise.done
    leader.publishing.reset(NotLeader("gone"), 0)
    assert isinstance(first.promise.error, NotLeader)
    assert isinstance(again.promise.error, NotLeader)


def test_rejected_publish_can_be_retried() -> None:
    leader = Leader(REFUSING)
    leader.send((7, 1))
    leader.commit()
    assert isinstance(leader.send((7, 2)).promise.error, Overloaded)
    leader.state.shared[""].drop(1_000, 0)
    assert leader.send((7, 2)).promise.error is None


def test_retry_outside_the_window_gets_outcome_unknown() -> None:
    leader = Leader(settings_from("queue", {}))
    for request in range(1, FORWARD_WINDOW + 2):
        leader.send((7, request))
        leader.commit()
    late = leader.send((7, 1))
    assert isinstance(late.promise.error, OutcomeUnknown)
    assert late.promise.error.details["forgotten"]
    assert not leader.publishing.proposals


def test_node_loss_fails_only_its_blocked_publishes() -> None:
    leader = Leader(BLOCKED)
    leader.send((7, 1))
    leader.commit()
    gone, other, local = leader.send((7, 2)), leader.send((9, 1), "node 3.1/c"), leader.send((0, 0), "c")
    leader.publishing.release_clients("node 2.")
    assert isinstance(gone.promise.error, Closed)
    assert not other.promise.done
    assert not local.promise.done


@pytest.mark.parametrize("origin", [(7, 5), (0, 0)])
def test_envelope_contains_the_forward_id(origin: ForwardId) -> None:
    leader = Leader(settings_from("queue", {}))
    leader.send(origin)
    ((proposal, _),) = leader.publishing.proposals
    parts = [batch_of(proposal.payload)]
    assert proposal.payload == encode_batch(1_000, origin, parts, flags=KEEPS_SENDERS)
