"""The duplicate fault: delivers a message again after its consumer has acknowledged it, but only once.

A queue's ack becomes a requeue. A consumer that stores its position is moved back by one message, as after a lost
commit. Transactions are left alone, since they promise no duplicates.

A `key` is the name of a queue or topic with its namespace. `Faults.strike` draws whether the fault hits an event.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from cluster.consumer_groups.kafka.consumer_protocol import Heartbeat, MemberStatus
from node.broker.facade import Broker
from node.broker.kafka.classic_groups import Caller
from node.broker.redis.stream_calls import StreamCalls
from node.broker.redis.stream_groups import OnRead, StreamGroupHandle
from node.coordinator.kafka.group_offsets import GroupOffset
from node.rpc.base import Rpc
from node.rpc.redis.stream_groups import GroupCommandRpc
from node.state.commands import leases
from node.state.commands.redis.stream_groups import Operation
from node.testing.faults import Faults
from plait.wire.native.pinning import unpinned
from replication.runtime.promise import Promise, all_of

Commit = Callable[..., Promise[None]]


class Duplicates:
    """Injects the duplicates. Its state is in three kinds of note, which all nodes share (`Faults.note`):

    - "requeued": a record whose ack has already been turned into a requeue.
    - "repeated": the position up to which a reader has had its duplicates.
    - "lost": for a Kafka member, the offset in each partition beyond which its commits are dropped.
    """

    def __init__(self, faults: Faults) -> None:
        self._faults = faults

    def split_ack(self, key: str, group: int, command: list[Any]) -> tuple[list[Any], list[Any]] | None:
        """Split an ack into a smaller ack and a requeue of the records that the fault hits.

        Return None if the fault hits no record.
        """
        is_ack = command[0] in (leases.ack.number, leases.ack_delivered.number)
        if not is_ack or not self._faults.has("duplicate"):
            return None
        kind, subscription, items = command
        acked = []
        requeued = []
        for lease_id, first, last in items:
            for offset in range(first, last + 1):
                record = "requeued", group, subscription, offset
                if not self._faults.noted(record) and self._faults.strike("duplicate", key):
                    self._faults.note(record, True)
                    requeued.append([lease_id, offset, offset])
                else:
                    acked.append([lease_id, offset, offset])
        if not requeued:
            return None
        return [kind, subscription, acked], leases.release(subscription, requeued)

    def install(self, broker: Broker) -> None:
        """Wrap the operations with which consumers store their positions.

        Each wrapper gets the original method as its first argument.
        """
        self._broker = broker
        wrappers: list[tuple[object, str, Callable[..., Any]]] = [
            (broker.offsets, "commit", self._commit_stream),
            (broker.groups, "commit", self._commit_group),
            (broker.kafka_groups, "commit", self._commit_kafka),
            (broker.kafka_groups, "heartbeat", self._heartbeat),
            (broker.classic_groups, "heartbeat", self._classic_heartbeat),
            (broker.stream_groups, "open", self._open_redis_group),
        ]
        for service, name, wrapper in wrappers:
            setattr(service, name, partial(wrapper, getattr(service, name)))

    def _strike(self, key: str, reader: tuple[Any, ...], position: int) -> bool:
        """Decide whether to move a reader back from `position`, and note it so that this happens only once."""
        repeated = "repeated", key, *reader
        if position <= (self._faults.noted(repeated) or 0) or not self._faults.strike("duplicate", key):
            return False
        self._faults.note(repeated, position)
        return True

    # A reader of Plait's SDK notices when its position is moved, so a seek makes it read the message again.

    def _commit_stream(
        self, commit: Commit, subscription: str, key: str, positions: Sequence[tuple[int, int]], *rest: int
    ) -> Promise[None]:
        return self._commit_or_seek(partial(commit, subscription, key), subscription, key, positions, *rest)

    def _commit_group(
        self,
        commit: Commit,
        group: str,
        member: str,
        generation: int,
        key: str,
        positions: Sequence[tuple[int, int]],
        *rest: int,
    ) -> Promise[None]:
        return self._commit_or_seek(partial(commit, group, member, generation, key), group, key, positions, *rest)

    def _commit_or_seek(
        self, commit: Commit, name: str, key: str, positions: Sequence[tuple[int, int]], *rest: int
    ) -> Promise[None]:
        key = unpinned(key)  # without the topic id that a client may add to the name
        moved_back = {}  # offset by partition
        for partition, offset in positions:
            if self._strike(key, (name, partition), offset):
                moved_back[partition] = offset - 1
        stored = [(partition, moved_back.get(partition, offset)) for partition, offset in positions]

        def seek_back(_: None) -> Promise[None]:
            seek = self._broker.subscriptions.seek
            seeks = [
                seek(key, name, shared=False, partition=partition, start=offset, start_ms=None)
                for partition, offset in moved_back.items()
            ]
            return all_of(seeks).map(lambda _: None)

        return commit(stored, *rest).and_then(seek_back)

    # A Kafka consumer reads its group's offsets only when it gets a partition.
    # So its commit is lowered, and its next heartbeat removes it from the group, which makes it join again.

    def _commit_kafka(
        self, commit: Commit, group: str, member: str, generation: int, instance: Any, offsets: list[GroupOffset]
    ) -> Promise[None]:
        # The highest offset that this member may commit, for each partition that the fault has hit.
        caps = dict(self._faults.noted(("lost", group, member)) or {})
        stored = []
        for committed in offsets:
            topic = self._broker.access.catalogue.topic_by_id(committed.topic_id)
            partition = f"{committed.topic_id}/{committed.partition}"
            offset = committed.offset
            if topic is not None:
                if partition in caps:
                    # The fault has already hit, so the member will get these later messages again too. Note that,
                    # so that they are not duplicated a second time.
                    self._faults.note(("repeated", topic.name, group, partition), offset)
                elif member and self._strike(topic.name, (group, partition), offset):  # only a member can rejoin
                    caps[partition] = offset - 1
                    self._faults.note(("lost", group, member), caps)
            if partition in caps:
                offset = min(offset, caps[partition])
            stored.append(replace(committed, offset=offset))
        return commit(group, member, generation, instance, stored)

    def _classic_heartbeat(self, heartbeat: Commit, group: str, caller: Caller) -> Promise[None]:
        if not self._faults.noted(("lost", group, caller.member_id)):
            return heartbeat(group, caller)
        removed = self._broker.classic_groups.leave(group, [(caller.member_id, caller.instance_id)])
        removed.then(partial(self._forget_member, group, caller.member_id))
        # The real heartbeat then finds the member unknown, and its error makes the client join again.
        return removed.and_then(lambda _: heartbeat(group, caller))

    def _heartbeat(
        self, heartbeat: Callable[..., Promise[MemberStatus]], request: Heartbeat, match: Any
    ) -> Promise[MemberStatus]:
        if not self._faults.noted(("lost", request.group, request.member)):
            return heartbeat(request, match)
        removed = heartbeat(replace(request, epoch=-1), match)  # this epoch leaves the group
        removed.then(partial(self._forget_member, request.group, request.member))
        if request.epoch < 0:  # the member was leaving anyway
            return removed
        return removed.and_then(lambda _: heartbeat(request, match))

    def _forget_member(self, group: str, member: str, _: object) -> None:
        self._faults.note(("lost", group, member), None)

    # Redis

    def _open_redis_group(
        self,
        open_group: Callable[..., StreamGroupHandle],
        stream: Callable[[Rpc[Any]], str],
        group: bytes,
        on_read: OnRead,
        calls: StreamCalls,
    ) -> StreamGroupHandle:
        handle = open_group(stream, group, on_read, calls)
        if self._faults.has("duplicate"):
            setattr(handle, "ack", partial(self._ack_redis, handle.ack, handle, stream, group))  # noqa: B010
        return handle

    async def _ack_redis(
        self,
        ack: Any,
        handle: StreamGroupHandle,
        stream: Callable[[Rpc[Any]], str],
        group: bytes,
        ids: Sequence[int],
    ) -> Any:
        """Acknowledge entries. If the fault hits one, first move the group back, so it never looks drained."""
        # `stream` checks the permissions for a request, and returns the stream's key.
        key = unpinned(stream(GroupCommandRpc((), Operation.ACK, group, [])))
        groups = (await self._broker.stream_groups.describe(key)).groups
        last_id = next((described.last_id for described in groups if described.name == group), 0)
        for entry_id in sorted(ids):
            if entry_id <= last_id and self._strike(key, (group,), entry_id):
                self._faults.note(("repeated", key, group), last_id)  # all entries up to there will come again
                await handle.set_id(entry_id - 1, None)
                break
        return await ack(ids)
