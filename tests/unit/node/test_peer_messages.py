"""The peers' messages keep their released encodings.

The expected heads come from the code that built them as plain lists: RECORDED from its traffic, and TRANSCRIBED
from its source. Never change one.
"""

import pytest

from cluster.model.nodes import Node
from node.broker.admin import declared_queues
from node.broker.backup import cuts, restores
from node.broker.exchanges import direct_replies, temporary_queues
from node.broker.overview.collector import AskOverview
from node.broker.quotas import admin as quotas
from node.broker.redis import interest, pubsub
from node.clock.monitor import ReadClock
from node.comparison import comparer, hashes
from node.locality import cpu
from node.metadata import bootstrap, copier, live_copy, load_survey, rpc, siblings, visibility, voter_reads
from node.monitoring import catch_up, status
from node.partition.mailbox import Published
from node.raft_groups import (
    announcements,
    controlled_shutdown,
    disk_alarms,
    full_follower,
    leadership_offers,
    outages,
)
from node.routing import messages as routing
from node.slow_hosts import monitor as slow_hosts
from node.testing import clock
from plait.wire.native.frames import encode_plain
from replication.peers.peers import Busy
from replication.runtime.peer_messages import Message, parse
from replication.snapshots import messages as snapshots
from server import archive

NODE_ROW = [1, "one", 1, 1700000001216, "one:4150", "one:4151", "", 1723458723770115917, 9, "active", False]
ATTACH = {"session": 8, "group": 2, "consumer_id": "3.1.5", "subscription": "", "prefetch": 20, "lease_ms": 500}

RECORDED = [
    (rpc.SubmitCommand(), ["submit"]),
    (rpc.ReadVersionAsWitness(replica=1, term=2), ["read", 1, 2]),
    (rpc.CurrentVersion(version=6), [6]),
    (rpc.PlainResult(value=None), ["text", None]),
    (rpc.ProducersResult(first=1, last=1000), ["producers", 1, 1000]),
    (rpc.NodeResult(Node(*NODE_ROW)), ["node", *NODE_ROW]),
    (visibility.AwaitVersion(version=55), [55]),
    (ReadClock(), ["read"]),
    (routing.OpenSession(session=4), [1, 4]),
    (
        routing.AttachConsumer(
            **ATTACH, paused=True, delivered_lease_id=-1, delivered_offset=-1, options=[0, -1, False]
        ),
        [2, 8, 2, "3.1.5", "", 20, 500, True, -1, -1, [0, -1, False]],
    ),
    (routing.ConsumerAttached(since_ms=1700000004626), [1700000004626]),
    (routing.PauseConsumer(session=8, consumer=5, paused=False), [3, 8, 5, False]),
    (routing.ClientDisconnected(group=4, client="node 2.1/native/1"), [100, 4, "node 2.1/native/1"]),
    (cuts.Ping(), ["ping"]),
    (cuts.ReadCut(), ["read"]),
    (cuts.BeginCut(cut="1.1.15"), ["begin", "1.1.15"]),
    (cuts.KeepCut(cut="1.1.15", keeps=False), ["keep", "1.1.15", False]),
    (cuts.PauseForCut(cut="1.1.15", limit_ms=100), ["pause", "1.1.15", 100]),
    (slow_hosts.ExchangeDelays(delays={}), [{}]),
    (declared_queues.AskOwner(owner="3.1.old"), ["3.1.old"]),
    (bootstrap.AskFounders(disk=1723458723770115917), [1723458723770115917]),
    (leadership_offers.OfferLeadership(catalogue_version=37), [37]),
    (leadership_offers.OfferAnswer(accepts=True), [True]),
    (load_survey.AskLoad(whole_host=True), [True]),
    (comparer.AskProgress(request=3, keep={"jobs/0": 2}), [3, {"jobs/0": 2}]),
    (hashes.CompareGroups(groups=[7]), ["compare", [7]]),
    (hashes.HashReplicas(), ["hash"]),
    (hashes.KeepCopy(group=7, replica=1), ["copy", 7, 1]),
    (hashes.RebuildReplica(group=7, replica=1, term=2, successor=3), ["rebuild", 7, 1, 2, 3]),
    (AskOverview(query="readers"), ["readers"]),
    (snapshots.Hurry(), ["hurry"]),
    (snapshots.FetchState(group=3, index=57, position=0, size_bytes=1500), ["state", 3, 57, 0, 1500]),
    (
        snapshots.StateChunk(index=57, term=2, size_bytes=397, crc=4086848203, last_offset=12),
        ["state", 57, 2, 397, 4086848203, 12],
    ),
    (
        snapshots.FetchEntries(group=3, index=57, offset=12, size_bytes=1500, skip=[[1, 49]]),
        ["entries", 3, 57, 12, 1500, [[1, 49]]],
    ),
    (snapshots.EntriesChunk(index=57, next_offset=None), ["entries", 57, None]),
    (disk_alarms.DiskReport(level="none"), ["none"]),
]
TRANSCRIBED = [
    (live_copy.AskLogEnds(awaited=[2]), [[2]]),
    (live_copy.LogEnds(members=[1, 2], removed=[3]), [[1, 2], [3]]),
    (full_follower.AskLiveOffsets(group=7), [7]),
    (full_follower.LiveOffsets(applied_index=9), [9]),
    (
        routing.ForwardPublish(
            group=9,
            term=2,
            incarnation=3,
            number=4,
            stream=5,
            sequence=6,
            client="c",
            wait_ms=7,
            after=8,
            kind=1,
            producers=b"p",
        ),
        [0, 9, 2, 3, 4, 5, 6, "c", 7, 8, 1, b"p"],
    ),
    (
        routing.PublishStored(partition=1, base_offset=2, timestamp_ms=3, throttle_ms=4, duplicate=True),
        [1, 2, 3, 4, True],
    ),
    (routing.EndStream(group=1, incarnation=2, next_stream=3), [101, 1, 2, 3]),
    (
        routing.AttachConsumer(**ATTACH, paused=False, delivered_lease_id=6, delivered_offset=7),
        [2, 8, 2, "3.1.5", "", 20, 500, False, 6, 7, []],
    ),
    (routing.ThrottleConsumer(session=1, consumer=2, throttled=True), [4, 1, 2, True]),
    (routing.SetPrefetch(session=1, consumer=2, prefetch=3), [5, 1, 2, 3]),
    (routing.DeliveryFrame(session=1, sequence=2, rows=[[3]]), [1, 2, [[3]]]),
    (
        routing.DeliveredRun(
            consumer=1,
            lease_id=2,
            deliveries=3,
            base_offset=4,
            base_timestamp_ms=5,
            append_time=False,
            first_delta=6,
            count=7,
            size_bytes=8,
            isolation_ms=9,
        ),
        [1, 2, 3, 4, 5, False, 6, 7, 8, 9],
    ),
    (routing.LeaseTimedOut(consumer=1), [1]),
    (routing.ConsumerDetached(consumer=1, error_code="closed", error_message="m"), [1, "closed", "m"]),
    (rpc.ReadVersion(), ["read"]),
    (rpc.DescribeQuorum(), ["quorum"]),
    (rpc.ErrorResult(code="closed", message="m", details={}), ["error", "closed", "m", {}]),
    (
        rpc.TopicResult(topic_id=1, kind="queue", name="q", settings={}, groups=[2], created_ms=3),
        ["topic", 1, "queue", "q", {}, [2], 3],
    ),
    (declared_queues.OwnerState(is_open=True), [True]),
    (cuts.TryArchive(), ["try"]),
    (restores.ListRestores(), ["list"]),
    (restores.DescribeArchive(), ["describe"]),
    (restores.StartRestore(request={"a": 1}), ["start", {"a": 1}]),
    (restores.ListNames(query={"a": 1}), ["names", {"a": 1}]),
    (restores.RestoreResult(fields={"a": 1}), [{"a": 1}]),
    (archive.AskArchiver(), []),
    (archive.ArchiverOffer(url="u"), ["u"]),
    (direct_replies.SendReply(namespace="n", address="a"), ["n", "a"]),
    (direct_replies.ReplyTaken(count=1), [1]),
    (temporary_queues.AnnounceSettled(), []),
    (temporary_queues.CreateDeferred(queue="q"), ["q"]),
    (temporary_queues.DeliverDirectly(queue="q", number=2, oldest_unanswered=1), ["q", 2, 1]),
    (temporary_queues.DeliveredDirectly(count=3), [3]),
    (quotas.AskUse(), ["use"]),
    (quotas.AskReached(key="q"), ["reached", "q"]),
    (interest.ForgetInterest(), []),
    (pubsub.PublishToChannel(namespace="n", kind=2, channel=b"c"), ["publish", "n", 2, b"c"]),
    (pubsub.Deliveries(count=3), [3]),
    (pubsub.CountSubscribers(namespace="n", kind=1), ["count", "n", 1]),
    (cpu.AskCpuUse(), []),
    (cpu.CpuReport(percent=5), [5]),
    (bootstrap.FounderList(disk=7, founders=[(1, 7)]), [7, [[1, 7]]]),
    (copier.PollCatalogue(applied_index=4), [4]),
    (copier.CatalogueChanges(leader=2, is_snapshot=False), [2, False]),
    (siblings.AskShard(name="health"), ["health"]),
    (voter_reads.AskTerm(), []),
    (status.AskStatus(), ["facts"]),
    (status.AskSetup(), ["setup"]),
    (status.SetupReport(setup={"a": 1}), [{"a": 1}]),
    (status.NodeStatus(status={"a": 1}), [{"a": 1}]),
    (catch_up.AskTargets(after_group=-1), [-1]),
    (catch_up.Target(group=1, commit_index=2), [1, 2]),
    (
        announcements.Announce(
            addresses=[("kafka", "h", 1)], leaderships=[(2, 3)], wants_everything=True, is_starting=False
        ),
        [[["kafka", "h", 1]], [[2, 3]], True, False, [], []],
    ),
    (controlled_shutdown.AnnounceShutdown(), []),
    (disk_alarms.HungDiskReport(level="low", state="withdrawn"), ["low", "withdrawn"]),
    (leadership_offers.SlowHostAnswer(accepts=True, state="slow"), [True, "slow"]),
    (outages.NodeList(nodes=[2, 3]), [2, 3]),
    (slow_hosts.DelayReport(report={"a": 1}), [{"a": 1}]),
    (clock.AskProgress(now_ms=1), [1]),
    (clock.Progress(busy="b", deadlines_ms=[1], led=["l"], followed=["f"]), ["b", [1], ["l"], ["f"]]),
    (snapshots.SnapshotMoved(index=4), ["moved", 4]),
    (snapshots.Wait(wait_ms=250), ["wait", 250]),
    (Busy(), []),
]
SINCE_LEVEL_11 = [
    (
        routing.AttachConsumer(**ATTACH, paused=False, delivered_lease_id=6, delivered_offset=7, share_serial=3),
        [2, 8, 2, "3.1.5", "", 20, 500, False, 6, 7, [], 3],
    ),
    (routing.ChangeShares(session=1, rows=[[2, 3, 4, False]]), [6, 1, [[2, 3, 4, False]]]),
    (
        routing.ShareReported(consumer=1, serial=2, used=3, wants_credit=True, awaits_answer=False),
        [1, 2, 3, True, False],
    ),
]
PINNED = RECORDED + TRANSCRIBED + SINCE_LEVEL_11


def subclasses(kind):
    for subclass in kind.__subclasses__():
        yield subclass
        yield from subclasses(subclass)


def test_messages_keep_their_released_bytes():
    for message, head in PINNED:
        assert encode_plain(message.to_head()) == encode_plain(head), message
        assert parse(head, type(message)).to_head() == head, message


def test_every_message_is_pinned():
    assert set(subclasses(Message)) == {type(message) for message, _ in PINNED}


def test_fields_that_older_nodes_omit_get_defaults():
    head = [0, 9, 2, 4294967297, 1, 1, 0, "native/1", 22496]
    publish = routing.ForwardPublish.from_head(head)
    assert (publish.after, publish.kind, publish.producers) == (0, 0, b"")
    assert routing.DeliveredRun.from_head([5, 5308416, 1, 15, 6017, False, 0, 1, 257]).isolation_ms == 0
    assert routing.AttachConsumer.from_head([2, 8, 2, "3.1.5", "", 20, 500, False, 6, 7]).options == []
    assert catch_up.AskTargets.from_head([]).after_group == -1
    assert parse([[], [], True], announcements.Announce).is_starting is False


def test_fields_of_a_newer_node_are_ignored():
    assert parse([[], [], False, True, ["kafka"], [], "new"], announcements.Announce) == announcements.Announce(
        [], [], False, True, ["kafka"]
    )
    assert copier.PollCatalogue.from_head([4, "new"]).applied_index == 4


def test_publish_response_has_the_leading_fields_of_published():
    fields = routing.PublishStored.__struct_fields__
    assert Published.__struct_fields__[: len(fields)] == fields


@pytest.mark.parametrize(
    "head",
    [[], [[]], ["keep", "c"], ["keep", "c", 1], ["keep", "c", True, 0], ["drop", "c", True], ["low", "gone"]],
)
def test_malformed_head_is_not_parsed(head):
    assert parse(head, cuts.KeepCut, disk_alarms.DiskReport, disk_alarms.HungDiskReport) is None
