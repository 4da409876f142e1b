"""Share group requests that get the same responses from Kafka and from Plait."""

from copy import copy

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
)

from gateways.kafka.errors import Code
from gateways.kafka.schemas import share_groups as apis
from gateways.kafka.schemas.classic_groups import DELETE_GROUPS, LIST_GROUPS
from gateways.kafka.schemas.metadata import FIND_COORDINATOR
from plait.wire.batch import iterate
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.raw import RawClient

ACCEPT, RELEASE, REJECT, RENEW = 1, 2, 3, 4
RECORD_LIMIT = 1
SCENARIOS = []


def scenario(function):
    SCENARIOS.append(function)
    return function


def configure(bootstrap, group, **configs):
    """Set group configs, whose names have `_` for `.`."""
    entries = [
        ConfigEntry(name.replace("_", "."), str(value), incremental_operation=AlterConfigOpType.SET)
        for name, value in configs.items()
    ]
    resource = ConfigResource(ConfigResource.Type.GROUP, group, incremental_configs=entries)
    admin = AdminClient({"bootstrap.servers": bootstrap})
    admin.incremental_alter_configs([resource])[resource].result(30)


class Group:
    """A topic with one partition, and a share group of the same name that reads it from the beginning."""

    def __init__(self, stack, bootstrap, name):
        self.stack, self.bootstrap, self.name = stack, bootstrap, name
        admin = AdminClient({"bootstrap.servers": bootstrap})
        admin.create_topics([NewTopic(name, 1, 1)])[name].result(30)
        self.configure(share_auto_offset_reset="earliest")
        self.raw = stack.enter_context(RawClient(bootstrap))
        wait_until(lambda: not self.raw.call(FIND_COORDINATOR, 3, key=name).error_code)
        loading = (Code.COORDINATOR_LOAD_IN_PROGRESS, Code.COORDINATOR_NOT_AVAILABLE, Code.NOT_COORDINATOR)
        wait_until(lambda: self.describe().error_code not in loading)  # Kafka names a coordinator before it serves

    def configure(self, **configs):
        configure(self.bootstrap, self.name, **configs)

    def grow(self, partitions):
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        admin.create_partitions([NewPartitions(self.name, partitions)])[self.name].result(30)
        wait_until(lambda: len(admin.list_topics(self.name, 30).topics[self.name].partitions) == partitions)

    def publish(self, count, partition=0):
        """Store one batch."""
        producer = Producer({"bootstrap.servers": self.bootstrap, "linger.ms": 5_000})
        producer.list_topics(self.name, 30)
        for number in range(count):
            producer.produce(self.name, b"%d" % number, partition=partition)
        assert producer.flush(30) == 0

    def member(self, name="a"):
        return Member(self.stack, self.bootstrap, self.name, name)

    def lag(self):
        groups = [{"group_id": self.name, "topics": [{"topic_name": self.name, "partitions": [0]}]}]
        found = (
            self.raw.call(apis.DESCRIBE_SHARE_GROUP_OFFSETS, 1, groups=groups).groups[0].topics[0].partitions[0]
        )
        return found.lag

    def seek(self, offset):
        topics = [{"topic_name": self.name, "partitions": [{"partition_index": 0, "start_offset": offset}]}]
        return self.raw.call(apis.ALTER_SHARE_GROUP_OFFSETS, 0, group_id=self.name, topics=topics).error_code

    def describe(self):
        return self.raw.call(apis.SHARE_GROUP_DESCRIBE, 1, group_ids=[self.name]).groups[0]

    def delete(self):
        return self.raw.call(DELETE_GROUPS, 2, groups_names=[self.name]).results[0].error_code


class Member:
    """Subscribes to the topic or queue that has its group's name, and reads the first partition."""

    def __init__(self, stack, bootstrap, group, name):
        self.raw = stack.enter_context(RawClient(bootstrap))
        self._ids = {"group_id": group, "member_id": f"{name}{'A' * 21}"}
        self.member_epoch = self.epoch = 0
        self.topic_id = wait_until(self._assigned)

    def heartbeat(self, epoch, **fields):
        return self.raw.call(apis.SHARE_GROUP_HEARTBEAT, 1, **self._ids, member_epoch=epoch, **fields)

    def _assigned(self):
        response = self.heartbeat(self.member_epoch, subscribed_topic_names=[self._ids["group_id"]])
        self.member_epoch = response.member_epoch or self.member_epoch
        return (
            next((each.topic_id for each in response.assignment.topic_partitions), None)
            if response.assignment
            else None
        )

    def call(self, api, acks=(), epoch=None, **fields):
        batches = [{"first_offset": a, "last_offset": b, "acknowledge_types": kinds} for a, b, *kinds in acks]
        fields.setdefault(
            "topics", [{"topic_id": self.topic_id, "partitions": [{"acknowledgement_batches": batches}]}]
        )
        epoch = self.epoch if epoch is None else epoch
        response = self.raw.call(api, 2, **self._ids, share_session_epoch=epoch, **fields)
        self.epoch += not response.error_code
        return response

    def fetch(self, records=100, wait_ms=200, mode=RECORD_LIMIT):
        """Return the (offset, delivery count) of each acquired record."""
        limits = {"max_records": records, "batch_size": records, "max_wait_ms": wait_ms, "min_bytes": 1}
        response = self.call(apis.SHARE_FETCH, share_acquire_mode=mode, **limits)
        assert not response.error_code, response
        found = []
        for each in response.responses[0].partitions if response.responses else ():
            self.records = {record.offset: record for record in iterate(each.records)}
            for run in each.acquired_records:
                found += [(offset, run.delivery_count) for offset in range(run.first_offset, run.last_offset + 1)]
        assert all(offset in self.records for offset, _ in found)
        return found

    def take(self, **options):
        return wait_until(lambda: self.fetch(**options))

    def acknowledge(self, *acks, **fields):
        response = self.call(apis.SHARE_ACKNOWLEDGE, acks, **fields)
        return response.error_code or sum(p.error_code for topic in response.responses for p in topic.partitions)


@scenario
def a_late_fetch_on_a_replaced_connection_gets_nothing(group):
    old = group.member()
    assert old.fetch() == old.fetch() == []
    new = copy(old)
    new.raw, new.epoch = group.stack.enter_context(RawClient(group.bootstrap)), 0
    assert new.fetch() == []
    group.publish(1)
    late = old.call(apis.SHARE_FETCH, max_records=10, batch_size=10, max_wait_ms=200, min_bytes=1)
    # The client has left this connection, and either code only asks for a new session.
    assert late.error_code in (Code.SHARE_SESSION_NOT_FOUND, Code.INVALID_SHARE_SESSION_EPOCH)
    assert new.take() == [(0, 1)]


@scenario
def records_are_accepted_released_and_rejected(group):
    group.publish(5)
    member = group.member()
    assert member.take(records=4) == [(0, 1), (1, 1), (2, 1), (3, 1)]
    assert member.acknowledge((0, 2, ACCEPT, RELEASE, REJECT), (3, 3, RELEASE)) == Code.NONE
    assert member.take() == [(1, 2), (3, 2), (4, 1)]
    assert [member.records[offset].value for offset in (1, 3, 4)] == [b"1", b"3", b"4"]
    assert group.lag() == 3
    assert member.acknowledge((1, 1, ACCEPT), (3, 4, ACCEPT)) == Code.NONE
    assert member.fetch() == []
    assert group.lag() == 0


@scenario
def a_fetch_finishes_its_batch_unless_it_limits_records(group):
    group.publish(20)
    group.publish(20)
    assert len(group.member().take(records=5, mode=0)) == 20
    assert len(group.member("b").take(records=5)) == 5


@scenario
def a_fetch_finishes_only_one_batch_of_several_partitions(group):
    group.grow(4)
    for partition in range(4):
        group.publish(20, partition)
    member, sizes = group.member(), []
    topics = [{"topic_id": member.topic_id, "partitions": [{"partition_index": each} for each in range(4)]}]

    def fetch():
        limits = {"max_records": 10, "batch_size": 10, "max_wait_ms": 200, "min_bytes": 1}
        response = member.call(apis.SHARE_FETCH, topics=topics, **limits)
        runs = [run for topic in response.responses for each in topic.partitions for run in each.acquired_records]
        sizes.append(sum(run.last_offset + 1 - run.first_offset for run in runs))
        return sum(sizes) == 80

    wait_until(fetch)
    assert max(sizes) == 20


@scenario
def only_the_holder_can_acknowledge(group):
    group.publish(2)
    holder, other = group.member(), group.member("b")
    assert holder.take(records=1) == [(0, 1)]
    assert other.take() == [(1, 1)]
    assert other.acknowledge((0, 1, ACCEPT)) == Code.INVALID_RECORD_STATE
    assert other.acknowledge((1, 1, ACCEPT)) == Code.NONE
    assert other.acknowledge((1, 1, RELEASE)) == Code.INVALID_RECORD_STATE
    assert holder.acknowledge((0, 0, 7)) == Code.INVALID_REQUEST
    assert holder.acknowledge((0, 0, ACCEPT, ACCEPT)) == Code.INVALID_REQUEST
    assert holder.acknowledge((0, 0, ACCEPT)) == Code.NONE


@scenario
def a_lock_times_out_unless_it_is_renewed(group):
    group.configure(share_record_lock_duration_ms=2_000)
    group.publish(2)
    holder, other = group.member(), group.member("b")
    assert holder.take() == [(0, 1), (1, 1)]

    def renew_and_fetch():
        assert holder.acknowledge((0, 0, RENEW), is_renew_ack=True) == Code.NONE
        return other.fetch()

    assert wait_until(renew_and_fetch) == [(1, 2)]
    assert holder.acknowledge((1, 1, ACCEPT)) == Code.INVALID_RECORD_STATE
    assert holder.acknowledge((0, 0, ACCEPT)) == Code.NONE


@scenario
def a_record_is_given_up_at_the_delivery_limit(group):
    group.configure(share_delivery_count_limit=3)
    group.publish(1)
    member = group.member()
    for count in 1, 2, 3:
        assert member.take() == [(0, count)]
        assert member.acknowledge((0, 0, RELEASE)) == Code.NONE
    assert member.fetch() == []
    assert group.lag() == 0


@scenario
def closing_a_session_or_its_connection_releases_records(group):
    group.configure(share_record_lock_duration_ms=60_000)
    group.publish(2)
    first, second, third = (group.member(name) for name in "abc")
    assert first.take() == [(0, 1), (1, 1)]
    assert first.acknowledge((0, 0, ACCEPT), epoch=-1) == Code.NONE
    assert second.take() == [(1, 2)]
    second.raw.close()
    assert third.take() == [(1, 3)]


@scenario
def session_epochs_are_checked(group):
    member = group.member()
    assert member.acknowledge(epoch=0) == Code.INVALID_SHARE_SESSION_EPOCH
    assert member.acknowledge(epoch=1) == Code.SHARE_SESSION_NOT_FOUND
    assert member.call(apis.SHARE_FETCH, [(0, 0, ACCEPT)], max_records=1).error_code == Code.INVALID_REQUEST
    assert member.fetch() == []
    assert member.acknowledge(epoch=5) == Code.INVALID_SHARE_SESSION_EPOCH
    assert member.acknowledge(epoch=-1) == Code.NONE
    assert member.acknowledge(epoch=-1) == Code.SHARE_SESSION_NOT_FOUND


@scenario
def only_an_empty_group_is_reset_or_deleted(group):
    assert group.describe().error_code == Code.GROUP_ID_NOT_FOUND
    group.publish(3)
    member = group.member()
    assert len(member.take()) == 3
    assert member.acknowledge((0, 2, ACCEPT)) == Code.NONE
    described = group.describe()
    assert (described.group_state, described.members[0].subscribed_topic_names) == ("Stable", [group.name])
    assert (group.seek(1), group.delete()) == (Code.NON_EMPTY_GROUP, Code.NON_EMPTY_GROUP)
    assert member.heartbeat(-1).member_epoch == -1
    assert member.heartbeat(member.member_epoch).error_code == Code.UNKNOWN_MEMBER_ID
    member.raw.close()  # Kafka keeps using the old offsets while a member is connected
    listed = group.raw.call(LIST_GROUPS, 5, types_filter=["share"]).groups
    assert [(each.group_state, each.protocol_type) for each in listed if each.group_id == group.name] == [
        ("Empty", "share")
    ]
    assert group.seek(1) == Code.NONE
    member = group.member("b")
    assert member.take() == [(1, 1), (2, 1)]
    member.heartbeat(-1)
    assert (group.delete(), group.delete()) == (Code.NONE, Code.GROUP_ID_NOT_FOUND)


@scenario
def a_bad_record_costs_no_other(group):
    group.publish(30)
    member, accepted = group.member(), set()
    while len(accepted) < 29:
        offsets = [offset for offset, _ in member.take()]
        kind = RELEASE if 10 in offsets else ACCEPT
        assert member.acknowledge(*[(each, each, kind) for each in offsets]) == Code.NONE
        accepted.update(offsets if kind == ACCEPT else ())


@scenario
def records_that_have_left_the_log_can_be_acknowledged(group):
    group.publish(10)
    member = group.member()
    assert len(member.take()) == 10
    admin = AdminClient({"bootstrap.servers": group.bootstrap})
    [deleted] = admin.delete_records([TopicPartition(group.name, 0, 5)]).values()
    assert deleted.result(30).low_watermark == 5
    assert member.acknowledge((0, 0, RENEW), is_renew_ack=True) == Code.NONE
    assert member.acknowledge((0, 2, ACCEPT, RELEASE, REJECT), (3, 9, ACCEPT)) == Code.NONE
