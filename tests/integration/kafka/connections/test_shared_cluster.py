"""Users who share a cluster: producer ids, the view right, reserved groups, default namespaces, ACLs and SCRAM."""

import hashlib
import uuid
from contextlib import contextmanager

import pytest
import redis
from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka import admin as kafka
from fastcrc import crc32

from gateways.kafka.errors import Code
from gateways.kafka.schemas import sasl, share_groups
from gateways.kafka.schemas.produce import INIT_PRODUCER_ID
from gateways.kafka.schemas.scram_credentials import ALTER_USER_SCRAM_CREDENTIALS
from gateways.kafka.schemas.transactions import ADD_PARTITIONS_TO_TXN, END_TXN
from node.redis_strings.index import string_prefix
from plait.wire.batch.builder import encode_batch
from plait.wire.batch.header import read_header
from plait.wire.errors import InUse, PermissionDenied
from tests.integration.amqp.broker import wait_until
from tests.integration.auth.logins import CLUSTER_SECRET
from tests.integration.clusters import free_port
from tests.integration.kafka.broker import running_broker, running_cluster
from tests.integration.kafka.fetching.fetch_helpers import fetch, values
from tests.integration.kafka.producing.produce_helpers import produce

PASSWORD = "a-long-password"
DENIED = Code.TOPIC_AUTHORIZATION_FAILED


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder, port = tmp_path_factory.mktemp("shared"), free_port()
    (folder / "password").write_text(PASSWORD)
    with running_broker(
        folder, "--admin-password-file", str(folder / "password"), "--redis", f"127.0.0.1:{port}"
    ) as broker:
        broker.redis_port = port
        yield broker


@pytest.fixture
def admin(broker):
    with broker.native(user="admin", password=PASSWORD) as client:
        yield client


@pytest.fixture
def name():
    return "n" + uuid.uuid4().hex[:8]


def new_user(admin, **rights):
    user = "u" + uuid.uuid4().hex[:8]
    admin.create_user(user, PASSWORD)
    if rights:
        admin.grant(user, **rights)
    return user


@contextmanager
def logged_in(broker, user):
    with broker.raw() as raw:
        raw.call(sasl.SASL_HANDSHAKE, 1, mechanism="PLAIN")
        raw.call(sasl.SASL_AUTHENTICATE, 2, auth_bytes=f"\0{user}\0{PASSWORD}".encode())
        yield raw


def config(broker, user="admin", password=PASSWORD, mechanism="PLAIN"):
    return {
        "bootstrap.servers": broker.bootstrap,
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": mechanism,
        "sasl.username": user,
        "sasl.password": password,
    }


def results(futures):
    return [each.result(20) for each in futures.values()]


def init_producer(raw, transactional_id=None):
    given = raw.call(INIT_PRODUCER_ID, 1, transactional_id=transactional_id, transaction_timeout_ms=60_000)
    assert not given.error_code
    return {"producer_id": given.producer_id, "producer_epoch": given.producer_epoch}


def send(raw, name, value, producer, sequence=0):
    return produce(raw, name, encode_batch([value], timestamp_ms=1, base_sequence=sequence, **producer)).error_code


def test_producer_id_of_another_user_is_refused_also_after_restart(broker, admin, name):
    admin.topic(name)
    ann, bob = (new_user(admin, write=name, read=name) for _ in range(2))
    with logged_in(broker, ann) as raw:
        producer = init_producer(raw)
    broker.kill()
    broker.start()
    with logged_in(broker, ann) as owner, logged_in(broker, bob) as other:
        forged = send(other, name, b"forged", producer)
        assert send(owner, name, b"real", producer) == Code.NONE
        assert (values(fetch(owner, name, 0)[0]), forged) == ([b"real"], DENIED)
        assert (
            send(other, name, b"old", {"producer_id": 1 << 50, "producer_epoch": 0})
            == Code.TOPIC_AUTHORIZATION_FAILED
        )


def test_other_writer_cannot_write_into_a_transaction(broker, admin, name):
    admin.topic(name)
    ann, bob = (new_user(admin, write=name, read=name) for _ in range(2))
    with logged_in(broker, ann) as owner, logged_in(broker, bob) as other:
        producer = init_producer(owner, f"{name}-tx")
        key = {"transactional_id": f"{name}-tx", **producer}
        added = {**key, "topics": [{"name": name, "partitions": [0]}]}
        owner.call(ADD_PARTITIONS_TO_TXN, 1, **{f"v3_and_below_{field}": each for field, each in added.items()})
        batch = encode_batch([b"forged"], timestamp_ms=1, base_sequence=0, **producer)
        forged = produce(other, name, transactional(batch)).error_code
        assert not owner.call(END_TXN, 1, committed=True, **key).error_code
        assert forged == DENIED


def transactional(batch):
    changed = bytearray(batch)
    changed[22] |= 0x10
    changed[17:21] = crc32.iscsi(bytes(changed[21:])).to_bytes(4)
    return bytes(changed)


def test_transactional_id_passes_to_another_user(broker, admin, name):
    admin.topic(name)
    for user in (new_user(admin, write=f"{name}*"), new_user(admin, write=f"{name}*")):
        producer = Producer({**config(broker, user), "transactional.id": f"{name}-tx"})
        producer.init_transactions(20)
        producer.begin_transaction()
        producer.produce(name, user.encode())
        producer.commit_transaction(20)
        assert producer.flush(0) == 0


def test_viewer_describes_but_cannot_read_or_purge(broker, admin, name):
    admin.queue(name).publish(b"secret")
    admin.topic(f"{name}-log").publish(b"secret")
    viewer = new_user(admin, view=f"{name}*")
    with broker.native(user=viewer, password=PASSWORD) as client, logged_in(broker, viewer) as raw:
        queue = client.queue(name)
        assert queue.describe().name == name
        for action in (queue.purge, queue.peek, queue.receive, lambda: queue.publish(b"x")):
            with pytest.raises(PermissionDenied):
                action()
        assert fetch(raw, f"{name}-log", 0)[0].error_code == DENIED
    assert admin.revoke(viewer, view=f"{name}*") == []


def test_reserved_group_refuses_other_readers_and_shows_its_offsets_to_viewers(broker, admin, name):
    admin.topic(name).publish(b"one")
    member, other, viewer = new_user(admin, read=name), new_user(admin, read=name), new_user(admin, view=name)

    def commit(user, offset):
        client = kafka.AdminClient(config(broker, user))
        wanted = ConsumerGroupTopicPartitions(name, [TopicPartition(name, 0, offset)])
        try:
            return results(client.alter_consumer_group_offsets([wanted]))[0].topic_partitions[0].error
        except KafkaException as error:
            return error.args[0]

    assert commit(other, 0) is None
    admin.grant(member, group=name)
    assert commit(member, 1) is None
    assert commit(other, 0).code() == KafkaError.GROUP_AUTHORIZATION_FAILED
    assert commit(viewer, 0).code() == KafkaError.GROUP_AUTHORIZATION_FAILED
    client = kafka.AdminClient(config(broker, viewer))
    (found,) = results(client.list_consumer_group_offsets([ConsumerGroupTopicPartitions(name)]))
    assert [each.offset for each in found.topic_partitions] == [1]
    with broker.native(user=other, password=PASSWORD) as client, pytest.raises(PermissionDenied, match="group"):
        next(iter(client.topic(name).subscribe(name, shared=True, from_="beginning")))
    admin.revoke(member, group=name)
    assert commit(other, 0) is None


def test_a_recreated_topic_is_noticed_in_a_namespace(broker, admin, name):
    user = new_user(admin, read="*", write="*", configure="*", namespace=name)
    admin.set_default_namespace(user, name)
    with broker.native(user=user, password=PASSWORD, namespace=name) as client, logged_in(broker, user) as raw:
        client.topic("orders").publish_many([b"old"] * 2)
        assert values(fetch(raw, "orders", 0)[0]) == [b"old"] * 2
        client.delete("orders")
        with broker.native(user=user, password=PASSWORD, namespace=name) as other:
            other.topic("orders").publish_many([b"new"] * 3)
        assert fetch(raw, "orders", 2)[0].error_code == Code.OFFSET_OUT_OF_RANGE


def test_default_namespace_separates_kafka_and_redis_clients(broker, admin, name):
    teams = {}
    for team in (f"{name}a", f"{name}b"):
        user = teams[team] = new_user(admin, read="*", write="*", configure="*", namespace=team)
        admin.set_default_namespace(user, team)
    with pytest.raises(InUse, match="default namespace"):
        admin.delete_namespace(team)
    for team, user in teams.items():
        client = kafka.AdminClient(config(broker, user))
        assert not client.list_topics(timeout=20).topics
        results(client.create_topics([kafka.NewTopic("orders", 1)]))
        producer = Producer({**config(broker, user), "transactional.id": "same"})
        producer.init_transactions(20)
        producer.begin_transaction()
        producer.produce("orders", team.encode())
        producer.commit_transaction(20)
        with logged_in(broker, user) as raw:
            assert values(fetch(raw, "orders", 0)[0])[0] == team.encode()
    first, second = (
        redis.Redis("127.0.0.1", broker.redis_port, username=user, password=PASSWORD) for user in teams.values()
    )
    with first, second, first.pubsub() as subscriber:
        first.set("text", "1")
        first.xadd("stream", {"a": "1"})
        subscriber.psubscribe("*")
        assert subscriber.get_message(timeout=20)["type"] == "psubscribe"
        assert (second.get("text"), second.exists("stream"), second.publish("news", "b")) == (None, 0, 0)
        assert set(first.keys()) - set(second.keys()) == {b"text", b"stream"}
        assert (first.dbsize(), second.dbsize(), second.flushall(), first.get("text")) == (3, 1, True, b"1")
        with redis.Redis("127.0.0.1", broker.redis_port, username="admin", password=PASSWORD) as default:
            stored = string_prefix(f"{name}a") + "text"
            assert (default.mget("text", f"{name}a.text", stored), default.dbsize()) == (
                [None] * 3,
                len(default.keys()),
            )
        first.publish("news", "a")
        message = subscriber.get_message(timeout=20)
        assert (message["channel"], message["data"]) == (b"news", b"a")


def test_acls_are_enforced_and_listed_as_created(broker, admin, name):
    user, client = new_user(admin), kafka.AdminClient(config(broker))

    def acl(operation, host="*", kind="User"):
        return kafka.AclBinding("TOPIC", name, "PREFIXED", f"{kind}:{user}", host, operation, "ALLOW")

    created = [acl("WRITE"), acl("CREATE"), acl("DESCRIBE")]
    results(client.create_acls(created))
    for refused, reason in (
        (acl("READ", host="127.0.0.1"), "all hosts"),
        (acl("READ", kind="Group"), "User:NAME"),
    ):
        with pytest.raises(KafkaException, match=reason):
            results(client.create_acls([refused]))
    everything = kafka.AclBindingFilter("ANY", f"{name}-1", "MATCH", f"User:{user}", None, "ANY", "ANY")
    assert sorted(client.describe_acls(everything).result(20)) == sorted(created)

    own = kafka.AdminClient(config(broker, user))
    results(own.create_topics([kafka.NewTopic(f"{name}-1", 1)]))
    with pytest.raises(KafkaException, match="TOPIC_AUTHORIZATION_FAILED"):
        results(own.delete_topics([f"{name}-1"]))
    with pytest.raises(KafkaException, match="CLUSTER_AUTHORIZATION_FAILED"):
        results(own.create_acls([acl("READ")]))
    with logged_in(broker, user) as raw:
        producer = init_producer(raw)
        assert send(raw, f"{name}-1", b"x", producer) == Code.NONE
        assert sorted(results(client.delete_acls([everything]))[0]) == sorted(created)
        assert send(raw, f"{name}-1", b"x", producer, 1) == DENIED


def test_scram_credentials_are_set_and_described(broker, admin, name):
    client = kafka.AdminClient(config(broker))

    def mechanisms():
        (found,) = results(client.describe_user_scram_credentials([name]))
        return [each.mechanism for each in found.scram_credential_infos]

    info = kafka.ScramCredentialInfo(kafka.ScramMechanism.SCRAM_SHA_512, 4096)
    results(client.alter_user_scram_credentials([kafka.UserScramCredentialUpsertion(name, info, b"secret")]))
    assert mechanisms() == [kafka.ScramMechanism.SCRAM_SHA_512]
    assert kafka.AdminClient(config(broker, name, "secret", "SCRAM-SHA-512")).list_topics(timeout=20).brokers
    admin.change_password(PASSWORD, user=name)
    assert mechanisms() == [kafka.ScramMechanism.SCRAM_SHA_256, kafka.ScramMechanism.SCRAM_SHA_512]

    weak = {
        "name": name,
        "mechanism": 2,
        "iterations": 1,
        "salt": b"s",
        "salted_password": hashlib.sha512().digest(),
    }
    with logged_in(broker, "admin") as raw, logged_in(broker, name) as own:
        codes = [
            each.call(ALTER_USER_SCRAM_CREDENTIALS, 0, upsertions=[weak]).results[0].error_code
            for each in (raw, own)
        ]
    assert codes == [Code.UNACCEPTABLE_CREDENTIAL, Code.CLUSTER_AUTHORIZATION_FAILED]


def test_changing_a_credential_needs_only_alter_on_the_cluster(broker, admin, name):
    user = new_user(admin, read=name)
    cluster = kafka.ResourceType.BROKER, "kafka-cluster", kafka.ResourcePatternType.LITERAL, f"User:{user}", "*"
    allow = kafka.AclBinding(*cluster, kafka.AclOperation.ALTER, kafka.AclPermissionType.ALLOW)
    deny = kafka.AclBinding(*cluster, kafka.AclOperation.DESCRIBE, kafka.AclPermissionType.DENY)
    client = kafka.AdminClient(config(broker))
    results(client.create_acls([allow, deny]))
    deletions = [{"name": new_user(admin, read=name), "mechanism": 2}]
    with logged_in(broker, user) as raw:
        for expected in (0, Code.RESOURCE_NOT_FOUND):
            assert raw.call(ALTER_USER_SCRAM_CREDENTIALS, 0, deletions=deletions).results[0].error_code == expected


def test_producer_id_of_another_users_sdk_is_refused(broker, admin, name):
    admin.topic(name)
    ann, bob = (new_user(admin, write=name, read=name) for _ in range(2))
    with broker.native(user=ann, password=PASSWORD) as client, logged_in(broker, bob) as other:
        client.topic(name).publish(b"first")
        header = read_header(fetch(other, name, 0)[0].records)
        producer = {"producer_id": header.producer_id, "producer_epoch": header.producer_epoch}
        assert send(other, name, b"forged", producer, 1) == DENIED
        client.topic(name).publish(b"second")
        assert values(fetch(other, name, 0)[0]) == [b"first", b"second"]


@pytest.mark.verify
def test_producer_id_stays_bound_on_every_node_after_failover(tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    with running_cluster(
        tmp_path, *CLUSTER_SECRET, "--admin-password-file", str(tmp_path / "password")
    ) as cluster:
        with cluster.native(user="admin", password=PASSWORD) as admin:
            admin.topic("orders")
            ann, bob = (new_user(admin, write="orders") for _ in range(2))
        issuer, *others = cluster.nodes
        with logged_in(issuer, ann) as raw:
            producer = init_producer(raw)
        issuer.kill()

        def codes(user):
            found = set()
            for node in others:
                with logged_in(node, user) as raw:
                    found.add(send(raw, "orders", user.encode(), producer))
            return found

        wait_until(lambda: Code.NONE in codes(ann), 30)
        refused = set()
        wait_until(lambda: refused.update(codes(bob)) or DENIED in refused, 30)  # the leadership may be moving
        assert Code.NONE not in refused


def test_a_share_group_needs_read_and_its_reservation(broker, admin, name):
    admin.topic(name)
    member, other = new_user(admin, read=name, group=name), new_user(admin, read=name)
    viewer, stranger = new_user(admin, view=name), new_user(admin, read="other", group=name)
    codes = {}
    for user in member, other, viewer, stranger:
        with logged_in(broker, user) as raw:
            ids = {"group_id": name, "member_id": user}
            joined = raw.call(share_groups.SHARE_GROUP_HEARTBEAT, 1, **ids, subscribed_topic_names=[name])
            described = raw.call(share_groups.SHARE_GROUP_DESCRIBE, 1, group_ids=[name]).groups[0]
            codes[user] = (
                joined.error_code,
                raw.call(share_groups.SHARE_FETCH, 2, **ids).error_code,
                described.error_code,
            )
    refused = Code.GROUP_AUTHORIZATION_FAILED
    assert codes == {
        member: (0, 0, 0),
        other: (refused, refused, 0),
        viewer: (refused, refused, 0),
        stranger: (DENIED, 0, refused),
    }
