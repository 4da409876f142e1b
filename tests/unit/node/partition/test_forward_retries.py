"""A retried forwarded publish is stored once, whatever state the first attempt is in."""

from __future__ import annotations

import pytest

from cluster.model.topic_settings import settings_from
from node.partition.mailbox import Published
from node.records.entries import KEEPS_SENDERS, batch_of, encode_batch
from node.state.forward_dedup import FORWARD_WINDOW, ForwardId
from node.state.machine import PartitionState
from plait.wire.errors import Closed, NotLeader, OutcomeUnknown, Overloaded
from tests.unit.node.partition.forward_retries_helpers import Leader

BLOCKED = settings_from("queue", {"max_backlog_records": 1, "overflow": "block"})
REFUSING = settings_from("queue", {"max_backlog_records": 1})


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
