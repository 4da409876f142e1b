"""Each log's gate judges an entry by its contents, and a refusal leaves the log working."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from cluster.catalogue.command_features import feature_to_propose
from cluster.consumer_groups.commands import CommitAsMember, encode_group_command
from cluster.consumer_groups.kafka.classic_commands import DeleteGroup, encode_classic_command
from cluster.consumer_groups.kafka.consumer_protocol import Heartbeat, encode_heartbeat
from cluster.model.account_commands import ChangePassword, CreateAccount
from cluster.model.features import FLOOR, LEVEL_11
from cluster.model.level_rules import UNDECLARED
from cluster.transactions.commands import CompleteTransaction, encode_transaction_command
from node.coordinator.command_levels import coordinator_level
from node.coordinator.kafka.group_offsets import (
    CommitGroupOffsets,
    GroupOffset,
    encode_commits,
    encode_group_offsets,
)
from node.coordinator.offsets import CommitOffsets, encode_command
from node.delivery import lease_owners
from node.delivery.attributes import RecordAttributes
from node.delivery.record_state import Blame, DeliveryRules
from node.partition.entry_levels import entry_level
from node.partition.mailbox import Submit
from node.raft_groups.log_gate import LogGate
from node.records import entries
from node.records.redis.stream_ids import Stamp
from node.redis_strings import operations
from node.redis_strings.command_levels import string_level
from node.rpc.partition import CommandRpc
from node.state.commands import lease_expiry, leases, placement, queues, usage
from node.state.commands.redis import stream_groups
from node.state.commands.table import command_level
from plait.wire.errors import Unavailable
from plait.wire.headers.delivery import Delivery
from plait.wire.passwords import IMPORTED
from replication.machine.interface import Proposal
from tests.unit.node.soft_queue import Queue


def batch_entry(*attributes: RecordAttributes, **options) -> Proposal:
    return Proposal(entries.KIND_BATCH, 0, 1, entries.encode_batch(1, (0, 0), [b"batch"], attributes, **options))


def test_a_partition_command_needs_the_level_that_it_declares():
    assert command_level(leases.lease("", "c", 1, [], False, False)) <= FLOOR
    assert command_level(queues.configure("", DeliveryRules(fair_by="key").encoded())) <= FLOOR
    assert command_level(placement.release_resize_hold(2)) == LEVEL_11
    assert CommandRpc(placement.release_resize_hold(2)).level() == LEVEL_11


def test_a_batch_needs_the_level_of_its_flags():
    assert entry_level(batch_entry(RecordAttributes(0, 0, priority=10), flags=entries.KEEPS_PRODUCERS)) <= FLOOR
    assert entry_level(batch_entry(flags=entries.DEDUPLICATES_ANYWHERE)) == LEVEL_11
    assert LogGate(lambda: FLOOR, entry_level).refusal(batch_entry(flags=0x80)), "an undeclared flag"


def test_a_stamp_with_a_program_needs_level_11():
    assert entry_level(batch_entry(stamp=Stamp([(1, 1)], request=(1, 2, 1)).encode())) <= FLOOR
    assert entry_level(batch_entry(stamp=Stamp([(1, 1)], program=b"x").encode())) == LEVEL_11


def test_every_kind_of_lease_owner_is_known_to_the_last_release():
    """An older replica would treat a new kind's leases as those of another kind.

    So a new prefix needs a `When` rule in each command and RPC that takes an owner, before it is added here.
    """
    constants = [value for name, value in vars(lease_owners).items() if name.isupper()]
    prefixes = {value for value in constants if isinstance(value, str)}
    assert prefixes - {"pull.kept.", ".i"} == {"pull.", "node.", "sqs.", "share.", "share.batches.", "counted:"}
    for owner, is_new in (("1.1.1", False), ("1.1.1.i", True)):
        commands = (
            leases.lease("", owner, 1, [[0, 0]]),
            leases.claim_idle("", owner, 1, [], 0, 1, True),
            leases.make_durable("", owner, 1, [[0, 0]], 1, 1),
            usage.attach(owner, False),
        )
        assert [command_level(each) == LEVEL_11 for each in commands] == [is_new] * 4
    # No command takes a kept owner. Replicas treat it as "pull.", and only this loss creates one.
    assert command_level(lease_expiry.consumer_gone_step("1.1.1", [int(Blame.MOVING)], 1)) == LEVEL_11


def test_a_stream_group_operation_needs_the_level_of_its_arguments():
    def level(operation: int, *arguments: object) -> int:
        return command_level(stream_groups.apply([1, 1], operation, b"group", list(arguments)))

    assert level(stream_groups.Operation.ACK, [1]) <= FLOOR
    assert level(stream_groups.Operation.ACK, [1], "one too many") == UNDECLARED
    assert level(99) == UNDECLARED


def test_an_imported_hash_needs_level_7_in_every_command():
    imported = IMPORTED + "AAAA"
    assert feature_to_propose(ChangePassword("ann", "", 1)) == 6
    assert feature_to_propose(ChangePassword("ann", imported, 1)) == 7
    assert feature_to_propose(CreateAccount("ann", imported, False, 1)) == 7


def test_the_released_commands_of_coordinators_and_strings_pass():
    commit = encode_command(CommitOffsets("any name", 1, ((0, -2),), 1, seek_epoch=3))
    kafka_deletion = encode_commits("g", [GroupOffset(1, 0, -1)], 1)
    commands = [
        commit,
        encode_group_command(CommitAsMember("g", "m", 1, commit)),
        encode_group_offsets(CommitGroupOffsets("g", "", -1, None, kafka_deletion, 1, supersedes=True)),
        encode_heartbeat(Heartbeat("g", "m", 0)),
        encode_classic_command(DeleteGroup("g", unstages=True)),
        encode_transaction_command(CompleteTransaction("t", 1, 0, True, 1, next_id=1)),
    ]
    assert max(map(coordinator_level, commands)) <= FLOOR
    operation = operations.Operation("set", ["k"], [operations.Value(bytes(100))])
    assert string_level(operations.encode_command(operations.Command(None, [operation]))) <= FLOOR


def queue_at(levels: list[int]) -> Queue:
    """Return a queue whose node takes the cluster to have the level `levels[0]`."""
    queue = Queue("durable")
    queue.commit()
    queue.partition._context.features = lambda: levels[0]
    queue.change_leader()
    queue.commit()
    return queue


def test_a_refused_command_spares_the_others_and_passes_once_the_leader_has_caught_up():
    levels = [FLOOR]
    queue = queue_at(levels)
    too_new = placement.hold_for_resize(2, 1_000)
    before, refused, after = (Submit(command) for command in (usage.touch(), too_new, usage.touch()))
    for message in before, refused, after:
        queue.partition.post(message)
    queue.turn()
    queue.commit()
    with pytest.raises(Unavailable) as caught:
        refused.promise.result()
    assert caught.value.retriable
    assert [(each.promise.done, each.promise.error) for each in (before, after)] == [(True, None)] * 2
    assert not queue.partition.state.resize_hold.partitions

    levels[0] = LEVEL_11
    accepted = queue.ask(too_new)
    queue.commit()
    assert (accepted.done, accepted.error) == (True, None)


def test_a_refused_batch_gives_its_offsets_back():
    queue = queue_at([FLOOR])
    with patch("node.partition.proposal_queue.entry_level", return_value=LEVEL_11):
        queue.publish(Delivery())
    assert not queue.group.proposed
    queue.publish(Delivery())
    queue.commit()
    assert (queue.partition.failure, queue.partition.state.next_offset) == (None, 1)
