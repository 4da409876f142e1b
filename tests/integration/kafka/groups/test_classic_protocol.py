"""The classic group protocol, one request at a time."""

import struct
from contextlib import ExitStack

import pytest

from gateways.kafka.errors import Code
from gateways.kafka.schemas.classic_groups import (
    DELETE_GROUPS,
    DESCRIBE_GROUPS,
    HEARTBEAT,
    JOIN_GROUP,
    LEAVE_GROUP,
    LIST_GROUPS,
    SYNC_GROUP,
)
from gateways.kafka.schemas.sasl import SASL_AUTHENTICATE, SASL_HANDSHAKE
from tests.integration.amqp.broker import wait_until
from tests.integration.kafka.broker import running_broker
from tests.integration.kafka.groups.offsets_helpers import commit


class Member:
    def __init__(self, raw, group, instance_id=None, **join):
        self.raw, self.group, self.instance_id = raw, group, instance_id
        self.id, self.generation = "", -1
        self.options = {
            "session_timeout_ms": 60_000,
            "rebalance_timeout_ms": 60_000,
            "protocol_type": "connect",
            "protocols": [{"name": "range", "metadata": b"meta"}],
            **join,
        }

    @property
    def identity(self):
        return {"group_id": self.group, "member_id": self.id, "group_instance_id": self.instance_id}

    def start_join(self, version=9):
        if not self.id and self.instance_id is None and version >= 4:
            issued = self.raw.call(JOIN_GROUP, version, **self.identity, **self.options)
            assert issued.error_code == Code.MEMBER_ID_REQUIRED
            self.id = issued.member_id
        self.raw.send(JOIN_GROUP, version, **self.identity, **self.options)

    def finish_join(self, version=9):
        joined = self.raw.receive(JOIN_GROUP, version)
        if not joined.error_code:
            self.id, self.generation = joined.member_id, joined.generation_id
        return joined

    def join(self, version=9):
        self.start_join(version)
        return self.finish_join(version)

    def start_sync(self, assignments=None):
        rows = [{"member_id": each.id, "assignment": data} for each, data in (assignments or {}).items()]
        self.raw.send(SYNC_GROUP, 5, **self.identity, generation_id=self.generation, assignments=rows)

    def sync(self, assignments=None):
        self.start_sync(assignments)
        return self.raw.receive(SYNC_GROUP, 5)

    def heartbeat(self):
        return self.raw.call(HEARTBEAT, 4, **self.identity, generation_id=self.generation).error_code

    def await_rebalance(self):
        wait_until(lambda: self.heartbeat() == Code.REBALANCE_IN_PROGRESS)


@pytest.fixture
def member(broker, name):
    with ExitStack() as stack:
        yield lambda *args, **options: Member(stack.enter_context(broker.raw()), name, *args, **options)


def join_pair(leader, follower):
    leader.join()
    follower.start_join()
    leader.await_rebalance()
    return leader.join(), follower.finish_join()


def subscription(topic):
    """Return the start of a subscription to one topic, or of an assignment in it."""
    return struct.pack(">hih", 0, 1, len(topic)) + topic.encode()


def describe(raw, name, version=6):
    return raw.call(DESCRIBE_GROUPS, version, groups=[name]).groups[0]


@pytest.mark.parametrize("version", range(10))
def test_a_single_member_leads_at_once(member, version):
    only = member()
    joined = only.join(version)
    assert (joined.error_code, joined.generation_id, joined.protocol_name) == (0, 1, "range")
    assert joined.leader == only.id
    assert only.sync({only: b"all"}).assignment == b"all"
    assert only.heartbeat() == Code.NONE


def test_a_follower_waits_for_the_assignment_of_the_leader(member, raw, name):
    leader, follower = member(), member()
    led, followed = join_pair(leader, follower)
    assert [(each.member_id, each.metadata) for each in led.members] == [
        (leader.id, b"meta"),
        (follower.id, b"meta"),
    ]
    assert (followed.leader, list(followed.members), followed.generation_id) == (leader.id, [], 2)
    follower.start_sync()
    assert describe(raw, name).group_state == "CompletingRebalance"
    assert leader.sync({leader: b"a", follower: b"b"}).assignment == b"a"
    assert follower.raw.receive(SYNC_GROUP, 5).assignment == b"b"
    group = describe(raw, name)
    assert (group.group_state, group.protocol_type, group.protocol_data) == ("Stable", "connect", "range")
    assert [each.member_assignment for each in group.members] == [b"a", b"b"]
    assert follower.join().generation_id == 2
    follower.generation = 1
    assert follower.heartbeat() == Code.ILLEGAL_GENERATION


def test_an_expired_member_is_removed_and_cannot_reuse_its_id(member):
    survivor, silent = member(), member(session_timeout_ms=1_000)
    join_pair(survivor, silent)
    survivor.await_rebalance()
    assert len(survivor.join().members) == 1
    assert silent.heartbeat() == silent.join().error_code == Code.UNKNOWN_MEMBER_ID


@pytest.mark.verify
def test_commits_keep_a_session_alive(broker, member, name):
    with broker.native() as client:
        client.topic(name)
    observer, committer, silent = member(), member(session_timeout_ms=3_000), member(session_timeout_ms=3_500)
    committer.join()
    committer.sync({committer: b""})
    observer.group = silent.group = f"{name}-clock"
    join_pair(observer, silent)
    identity = {"member_id": committer.id, "generation_id_or_member_epoch": committer.generation}

    def has_outlived_a_longer_session():
        assert commit(committer.raw, name, {"name": name}, (0, 0, ""), **identity) == [Code.NONE]
        return observer.heartbeat() == Code.REBALANCE_IN_PROGRESS

    wait_until(has_outlived_a_longer_session)
    assert committer.heartbeat() == Code.NONE


def test_a_rebalance_goes_on_without_a_late_member_and_waiting_keeps_a_session_alive(member):
    late, waiting = member(rebalance_timeout_ms=1_500), member(session_timeout_ms=1_000, rebalance_timeout_ms=1)
    late.join()
    late.sync()
    joined = waiting.join()
    assert [each.member_id for each in joined.members] == [waiting.id]
    assert late.heartbeat() == Code.UNKNOWN_MEMBER_ID


def test_a_leader_that_never_assigns_is_removed(member):
    leader = member(rebalance_timeout_ms=100)
    leader.join()
    wait_until(lambda: leader.heartbeat() == Code.UNKNOWN_MEMBER_ID)


@pytest.mark.parametrize("version", [5, 9])
def test_a_restarted_static_leader_keeps_its_assignment_and_fences_the_old_one(member, version):
    old, other, new = member("one"), member("two"), member("one")
    join_pair(old, other)
    old.sync({old: b"a", other: b"b"})
    joined = new.join(version)
    assert joined.generation_id == old.generation
    assert (joined.leader, joined.skip_assignment) == ((new.id, True) if version == 9 else (old.id, False))
    assert new.sync().assignment == b"a"
    assert (old.heartbeat(), other.heartbeat()) == (Code.FENCED_INSTANCE_ID, Code.NONE)


def test_an_administrator_removes_static_members_by_instance_id(member, raw, name):
    member("one").join()
    left = raw.call(
        LEAVE_GROUP, 5, group_id=name, members=[{"group_instance_id": each} for each in ("one", "two")]
    )
    assert [each.error_code for each in left.members] == [Code.NONE, Code.UNKNOWN_MEMBER_ID]
    assert describe(raw, name).group_state == "Empty"


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"protocol_type": "consumer"}, Code.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": [{"name": "sticky"}]}, Code.INCONSISTENT_GROUP_PROTOCOL),
        ({"protocols": []}, Code.INCONSISTENT_GROUP_PROTOCOL),
        ({"session_timeout_ms": 999}, Code.INVALID_SESSION_TIMEOUT),
        ({"protocols": [{"name": "range", "metadata": bytes(8 << 20)}]}, Code.GROUP_MAX_SIZE_REACHED),
    ],
)
def test_a_refused_join_does_not_disturb_the_group(member, options, code):
    first = member()
    first.join()
    assert member(**options).join().error_code == code
    assert first.heartbeat() == Code.NONE


def test_only_an_empty_group_is_deleted(member, raw, name):
    def delete():
        return raw.call(DELETE_GROUPS, 2, groups_names=[name]).results[0].error_code

    def is_listed(**filters):
        return name in [each.group_id for each in raw.call(LIST_GROUPS, 5, **filters).groups]

    only = member()
    only.join()
    assert delete() == Code.NON_EMPTY_GROUP
    assert raw.call(LEAVE_GROUP, 0, group_id=name, member_id=only.id).error_code == Code.NONE
    assert is_listed(states_filter=["empty"], types_filter=["Classic"])
    assert not is_listed(states_filter=["Stable"])
    assert not is_listed(types_filter=["consumer"])
    assert (delete(), delete(), is_listed()) == (Code.NONE, Code.GROUP_ID_NOT_FOUND, False)
    assert describe(raw, name).error_code == Code.GROUP_ID_NOT_FOUND
    assert (describe(raw, name, 5).error_code, describe(raw, name, 5).group_state) == (Code.NONE, "Dead")


def test_the_sdk_describes_a_classic_group(broker, member, name):
    topic = subscription(name)
    with broker.native() as client:
        client.topic(name, partitions=2)
        only = member(protocol_type="consumer", protocols=[{"name": "range", "metadata": topic + b"user data"}])
        only.join()
        only.sync({only: topic + struct.pack(">iii", 1, 1, -1)})
        assert {"name": name, "members": 1, "topics": [name]} in client.groups()
        partitions = client.describe_group(name)["topics"][0]["partitions"]
        assert [(each["member"], each["lag"]) for each in partitions] == [("", 0), (only.id, 0)]


@pytest.mark.verify
def test_a_group_needs_read_permission_on_all_its_topics(tmp_path):
    def join(raw, group, topic, instance_id=None):
        protocols = [{"name": "range", "metadata": subscription(topic)}]
        return Member(raw, group, instance_id, protocol_type="consumer", protocols=protocols).join().error_code

    (tmp_path / "password").write_text("password")
    with (
        running_broker(tmp_path, "--admin-password-file", str(tmp_path / "password")) as broker,
        broker.native(user="admin", password="password") as client,
        broker.raw() as admin,
        broker.raw() as shop,
    ):
        client.create_user("shop", "password")
        client.grant("shop", read="orders")
        for raw, user in ((admin, b"admin"), (shop, b"shop")):
            raw.call(SASL_HANDSHAKE, 1, mechanism="PLAIN")
            raw.call(SASL_AUTHENTICATE, 2, auth_bytes=b"\0" + user + b"\0password")
        assert join(admin, "payroll", "salaries", "one") == join(shop, "own", "orders") == Code.NONE
        assert {
            join(shop, "other", "salaries"),
            join(shop, "payroll", "orders", "two"),
            describe(shop, "payroll").error_code,
            shop.call(LEAVE_GROUP, 5, group_id="payroll", members=[{"group_instance_id": "one"}]).error_code,
            shop.call(DELETE_GROUPS, 2, groups_names=["payroll"]).results[0].error_code,
        } == {Code.GROUP_AUTHORIZATION_FAILED}
        assert [each.group_id for each in shop.call(LIST_GROUPS, 5).groups] == ["own"]


def listed(prefix, *connections):
    names = [each.group_id for raw in connections for each in raw.call(LIST_GROUPS, 5).groups]
    return sorted(name for name in names if name.startswith(prefix))


@pytest.mark.verify
def test_a_rebalance_continues_through_the_loss_of_each_node(cluster, name):
    for victim in cluster.nodes:
        near, far = (node for node in cluster.nodes if node is not victim)
        with near.raw() as first, far.raw() as second:
            group = f"{name}-{victim.node_id}"
            groups = [Member(first, f"{group}-{number}") for number in range(6)]
            # Version 3 joins in one request. An issued member id is lost if the coordinator moves back to a
            # restarted node between the two requests of later versions.
            for each in groups:
                assert each.join(3).error_code == Code.NONE
                assert each.sync({each: b"kept"}).error_code == Code.NONE
            leader, follower = groups[0], Member(second, groups[0].group)
            follower.start_join(3)
            leader.await_rebalance()
            victim.kill()
            for each in groups[1:]:
                wait_until(lambda each=each: each.heartbeat() == Code.NONE)
                assert each.sync().assignment == b"kept"
            assert len(leader.join().members) == 2
            assert follower.finish_join(3).generation_id == leader.generation
            # A coordinator that moves between the two requests is listed twice or not at all, as in Kafka.
            names = [each.group for each in groups]
            wait_until(lambda group=group, names=names: listed(group, first, second) == names)
        victim.start()
