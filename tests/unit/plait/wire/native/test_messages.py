"""Native protocol messages: golden bytes, field limits and malformed input."""

from __future__ import annotations

import ast
import inspect

import pytest

from plait.wire import errors
from plait.wire.batch import RecordRun
from plait.wire.native import features, parser, responses
from plait.wire.native.features import TAKE_RANGES_MAX
from plait.wire.native.fields import I31_MAX, I63_MAX, SETTINGS_MAX, TEXT_CHARACTERS_MAX, U32_MAX
from plait.wire.native.frames import FrameReader, encode_frame
from plait.wire.native.parser import correlation_of, parse_request
from plait.wire.native.requests import (
    backup,
    browse,
    core,
    definitions,
    exchanges,
    jobs,
    mirrors,
    permissions,
    policies,
    queue_admin,
    quotas,
    receive,
    subscriptions,
    users,
)
from plait.wire.native.requests.core import (
    Cancel,
    Change,
    ChangeClusterSettings,
    ChangeNode,
    ClusterSettings,
    ClusterStatus,
    Commit,
    Committed,
    Compare,
    ComparisonProgress,
    Consume,
    Create,
    Delete,
    Describe,
    DescribeAvailable,
    DescribeGroup,
    EndPoll,
    Fetch,
    Groups,
    Heartbeat,
    Hello,
    Join,
    Lag,
    Leave,
    ListNames,
    Locate,
    MemberCommit,
    NewProducer,
    Ping,
    Publish,
    Resize,
    Settle,
    Subscriptions,
    SubscriptionsAvailable,
)
from plait.wire.native.requests.transactions import (
    BeginTransaction,
    CommitInTransaction,
    DescribeTransaction,
    EndTransaction,
    JoinTransaction,
    TakeInTransaction,
    Transactions,
)
from plait.wire.native.responses import (
    Assigned,
    ConsumerGone,
    Deliver,
    Delivered,
    Described,
    Empty,
    Failed,
    Fetched,
    Listed,
    Located,
    Ok,
    Positions,
    ProducerCreated,
    Published,
    Response,
    Settled,
    Welcome,
    parse_response,
    read_result,
)

RUN = RecordRun(100, 1700, False, 2, 3, memoryview(b"three"))
APPENDED = RecordRun(200, 1800, True, 0, 1, memoryview(b"one"))

REQUESTS = [
    (Hello(1, 1, "me", "ns", {}, correlation=1), "87 01 01 01 01 626d65 626e73 a0"),
    (Ping(correlation=2), "82 05 02"),
    (
        Create("queue", "q", {"partitions": 2}, correlation=3),
        "85 0a 03 657175657565 6171 a1 6a706172746974696f6e73 02",
    ),
    (Describe("q", correlation=4), "83 0b 04 6171"),
    (Describe("q", known=True, correlation=4), "84 0b 04 6171 f5"),
    (Delete("q", correlation=5), "83 0c 05 6171"),
    (Delete("q", topic_id=7, correlation=5), "84 0c 05 6171 07"),
    (ListNames("", correlation=6), "83 0d 06 60"),
    (ListNames("", after_id=7, correlation=6), "84 0d 06 60 07"),
    (ClusterStatus(correlation=6), "82 0e 06"),
    (Resize("t", 3, 0, correlation=6), "85 0f 06 61 74 03 00"),
    (ChangeNode(2, "leaving", correlation=6), "84 10 06 02 67 6c656176696e67"),
    (Compare({"q/0": 2}, correlation=1), "83 18f3 01 a1 63712f30 02"),
    (ComparisonProgress(2, correlation=1), "83 18f4 01 02"),
    (ClusterSettings(correlation=6), "82 11 06"),
    (
        ChangeClusterSettings({"moves": 8, "a": None}, ["b"], correlation=6),
        "84 12 06 a2 656d6f766573 08 6161 f6 81 6162",
    ),
    (NewProducer(correlation=7), "82 14 07"),
    (Publish("q", -1, correlation=8), "84 15 08 6171 20"),
    (Publish("q", 0, wait_ms=3, correlation=8), "85 15 08 6171 00 03"),
    (Fetch("t", 0, 1 << 32, 65536, 500, correlation=9), "87 16 09 6174 00 1b0000000100000000 1a00010000 1901f4"),
    (Fetch("t", 0, 1, 2, 3, nearest=True, correlation=9), "88 16 09 6174 00 01 02 03 f5"),
    (Lag("t", 1, 7, correlation=10), "85 18f5 0a 6174 01 07"),
    (Locate("t", 1, "start", correlation=10), "85 17 0a 6174 01 657374617274"),
    (Locate("t", 1, 1700, correlation=10), "85 17 0a 6174 01 1906a4"),
    (Commit("s", "t", [(0, 5), (1, 6)], correlation=11), "85 1818 0b 6173 6174 82 820005 820106"),
    (Committed("s", "t", correlation=12), "84 1819 0c 6173 6174"),
    (Consume(1, "q", "", 50, 30000, correlation=13), "87 181e 0d 01 6171 60 1832 197530"),
    (Consume(1, "q", "", 50, 30000, {"a": 5}, correlation=13), "88 181e 0d 01 6171 60 1832 197530 a1 6161 05"),
    (Settle(1, 0, "ack", 0, [(9, 3, 4)], correlation=14), "87 1820 0e 01 00 6361636b 00 81 83090304"),
    (Cancel(1, correlation=15), "83 1821 0f 01"),
    (core.KeepLeases(1, [(0, 9, 4)], correlation=15), "84 1826 0f 01 81 83000904"),
    (core.AdoptLeases(1, 0, [(9, 3, 4)], correlation=15), "85 1827 0f 01 00 81 83090304"),
    (jobs.GetJob("q", 0, 7, "c", 5, True, False, correlation=15), "89 18e7 0f 6171 00 07 6163 05 f5 f4"),
    (jobs.ListJobs("q", 0, 7, 9, "t", "", correlation=15), "88 18e8 0f 6171 00 07 09 6174 60"),
    (jobs.ChangeJob("q", 0, 7, "", "retry", correlation=15), "87 18e9 0f 6171 00 07 60 657265747279"),
    (
        jobs.SettleJobs(1, 0, "ack", 0, [(9, 3, 4)], "", correlation=15),
        "88 18e6 0f 01 00 6361636b 00 81 83090304 60",
    ),
    (core.Flow(1, True, correlation=15), "84 1824 0f 01 f5"),
    (Subscriptions("t", correlation=16), "83 1823 10 6174"),
    (SubscriptionsAvailable("t", correlation=16), "83 181a 10 6174"),
    (DescribeAvailable("q", correlation=4), "83 13 04 6171"),
    (Join("s", "m", "c", ["t", "u"], 10000, correlation=17), "87 1828 11 6173 616d 6163 82 6174 6175 192710"),
    (Heartbeat("s", "m", 3, 4, 5000, correlation=18), "87 1829 12 6173 616d 03 04 191388"),
    (Leave("s", "m", correlation=19), "84 182a 13 6173 616d"),
    (MemberCommit("s", "m", 4, "t", [(0, 5)], correlation=20), "87 182b 14 6173 616d 04 6174 81 820005"),
    (Groups(correlation=21), "82 182c 15"),
    (DescribeGroup("s", correlation=22), "83 182d 16 6173"),
    (core.DeleteGroup("s", correlation=22), "83 18a4 16 6173"),
    (
        browse.Peek("q", 0, "", "delivery", 9, 4, 10, "ready", "h", b"v", 0, 7, correlation=23),
        "8e 1832 17 6171 00 60 6864656c6976657279 09 04 0a 657265616479 6168 4176 00 07",
    ),
    (
        browse.Pending("q", 1, "", 4, 10, "1.1.1", 500, correlation=24),
        "89 1833 1818 6171 01 60 04 0a 65312e312e31 1901f4",
    ),
    (browse.Trace("q", 1, "", 4, correlation=25), "86 1834 1819 6171 01 60 04"),
    (BeginTransaction("w", 20000, correlation=23), "84 1846 17 6177 194e20"),
    (JoinTransaction("w", 7, 1, {"t": [0, 2]}, correlation=24), "86 1847 1818 6177 07 01 a1 6174 820002"),
    (
        TakeInTransaction("w", 7, 1, "q", 0, "", [(9, 3, 4)], correlation=25),
        "89 1848 1819 6177 07 01 6171 00 60 81 83090304",
    ),
    (
        CommitInTransaction("w", 7, 1, "s", "m", 4, "t", [(0, 5)], correlation=26),
        "8a 1849 181a 6177 07 01 6173 616d 04 6174 81 820005",
    ),
    (EndTransaction("w", 7, 1, True, correlation=27), "86 184a 181b 6177 07 01 f5"),
    (Transactions(correlation=28), "82 184b 181c"),
    (DescribeTransaction("w", correlation=29), "83 184c 181d 6177"),
    (Change("q", {"paused": True}, correlation=23), "84 183c 17 6171 a1 66706175736564 f5"),
    (subscriptions.ChangeSubscription("t", "s", {"a": None}, correlation=1), "85 1844 01 6174 6173 a1 6161 f6"),
    (
        subscriptions.Subscribe("t", "s", {"start": "end"}, correlation=1),
        "85 183f 01 6174 6173 a1 657374617274 63656e64",
    ),
    (subscriptions.Unsubscribe("t", "s", True, correlation=2), "85 1840 02 6174 6173 f5"),
    (subscriptions.Seek("t", "s", False, -1, 7, -1, correlation=3), "88 1841 03 6174 6173 f4 20 07 20"),
    (
        subscriptions.FetchMatching("t", 0, 5, 6, 7, False, {"pattern": "a"}, correlation=4),
        "89 1842 04 6174 00 05 06 07 f4 a1 677061747465726e 6161",
    ),
    (subscriptions.Position("s", "t", -1, 0, correlation=5), "86 1843 05 6173 6174 20 00"),
    (Commit("s", "t", [(0, 5)], 9, correlation=6), "86 1818 06 6173 6174 81 820005 09"),
    (MemberCommit("s", "m", 4, "t", [(0, 5)], 9, correlation=7), "88 182b 07 6173 616d 04 6174 81 820005 09"),
    (users.Authenticate("c", correlation=1), "83 185a 01 6163"),
    (users.PutUser("u", "h", False, ["t"], correlation=1), "86 186f 01 6175 6168 f4 81 6174"),
    (users.CreateUser("u", "h", True, correlation=1), "85 185b 01 6175 6168 f5"),
    (users.ListUsers(correlation=1), "82 185c 01"),
    (users.SetPassword("u", "h", correlation=1), "84 185d 01 6175 6168"),
    (users.SetAdministrator("u", True, correlation=1), "84 1859 01 6175 f5"),
    (users.DeleteUser("u", correlation=1), "83 185e 01 6175"),
    (users.CreateAccessKey("u", "k", "s", correlation=1), "85 186c 01 6175 616b 6173"),
    (users.ListAccessKeys("u", correlation=1), "83 186d 01 6175"),
    (users.DeleteAccessKey("u", "k", correlation=1), "84 186e 01 6175 616b"),
    (permissions.GrantPermissions("u", "n", ["*"], [], [], correlation=1), "87 185f 01 6175 616e 81612a 80 80"),
    (
        permissions.RevokePermissions("u", "", [], ["*"], [], False, correlation=1),
        "88 1860 01 6175 60 80 81612a 80 f4",
    ),
    (
        permissions.ChangeRights("u", "", [], [], [], ["*"], [], [], True, correlation=1),
        "8b 18d2 01 6175 60 80 80 80 81612a 80 80 f5",
    ),
    (permissions.SetDefaultNamespace("u", "n", correlation=1), "84 18d3 01 6175 616e"),
    (permissions.CreateNamespace("n", True, correlation=1), "84 1861 01 616e f5"),
    (permissions.ListNamespaces(correlation=1), "82 1862 01"),
    (permissions.DeleteNamespace("n", correlation=1), "83 1863 01 616e"),
    (policies.SetPolicy("p", "", "all", -1, {}, True, correlation=1), "88 18be 01 6170 60 63616c6c 20 a0 f5"),
    (quotas.SetQuota("user", "", {"queues": None}, correlation=1), "85 18c8 01 6475736572 60 a166717565756573f6"),
    (quotas.ListQuotas(correlation=1), "82 18c9 01"),
    (policies.ListPolicies(correlation=1), "82 18bf 01"),
    (policies.DeletePolicy("p", False, correlation=1), "84 18c0 01 6170 f4"),
    (
        exchanges.DeclareExchange("x", "t", True, False, False, {}, correlation=1),
        "88 1864 01 6178 6174 f5 f4 f4 a0",
    ),
    (exchanges.DeleteExchange("x", True, correlation=1), "84 1865 01 6178 f5"),
    (exchanges.DescribeExchange("x", correlation=1), "83 1866 01 6178"),
    (exchanges.ListExchanges(correlation=1), "82 1867 01"),
    (exchanges.Bind("x", "q", "queue", "k", {}, correlation=1), "87 1868 01 6178 6171 657175657565 616b a0"),
    (exchanges.Unbind("x", "q", "queue", "k", {}, correlation=1), "87 1869 01 6178 6171 657175657565 616b a0"),
    (exchanges.ListBindings("x", correlation=1), "83 186a 01 6178"),
    (exchanges.PublishToExchange("x", "k", None, 1, correlation=1), "86 186b 01 6178 616b f6 01"),
    (queue_admin.Claim(1, 0, [(3, 4)], 5000, 10, True, correlation=23), "88 1837 17 01 00 81 820304 191388 0a f5"),
    (queue_admin.Purge("q", [(0, 5)], False, correlation=24), "85 1838 1818 6171 81 820005 f4"),
    (queue_admin.Redrive("d", "t", "", "q", 0, correlation=25), "87 1839 1819 6164 6174 60 6171 00"),
    (queue_admin.Redrives("d", True, correlation=26), "84 183a 181a 6164 f5"),
    (queue_admin.Diagnose("q", correlation=1), "83 18b4 01 6171"),
    (queue_admin.ChangeIf("q", {}, 7, {}, correlation=1), "86 18f6 01 6171 a0 07 a0"),
    (core.ChangePrefetch(3, 20, correlation=1), "84 18f9 01 03 14"),
    (queue_admin.NameClient("c", correlation=1), "83 18f7 01 6163"),
    (queue_admin.Consumers("q", "", correlation=1), "84 18f8 01 6171 60"),
    (queue_admin.Overview("q", 2, correlation=1), "84 18b5 01 6171 02"),
    (EndPoll(2, correlation=1), "83 1825 01 02"),
    (definitions.ImportDefinitions(True, False, correlation=1), "84 18dc 01 f5 f4"),
    (definitions.PreviewRequest(correlation=1), "82 18dd 01"),
    (permissions.ForceDeleteNamespace("n", correlation=1), "83 18de 01 616e"),
    (users.PasswordSalt("n", correlation=1), "83 18df 01 616e"),
    (users.RotatePassword("n", "h", 2, correlation=1), "85 18e0 01 616e 6168 02"),
    (users.DisconnectUser("n", correlation=1), "83 18e1 01 616e"),
    (users.RenewToken("t", correlation=1), "83 18e2 01 6174"),
    (users.PutIssuer({}, correlation=1), "83 18e3 01 a0"),
    (users.ListIssuers(correlation=1), "82 18e4 01"),
    (users.DeleteIssuer("n", correlation=1), "83 18e5 01 616e"),
    (backup.Backup(correlation=1), "82 18b1 01"),
    (mirrors.Mirror(correlation=1), "82 18b2 01"),
    (definitions.NoteDeclaration("q", "", ["s"], correlation=1), "85 18f2 01 6171 60 81 6173"),
    (definitions.ApplyDefinitions(True, False, True, correlation=1), "85 18f0 01 f5 f4 f5"),
    (definitions.ExportDefinitions(correlation=1), "82 18f1 01"),
    (receive.Receive("q", "", "r", 0, 10, 0, 20, correlation=7), "89 1850 07 6171 60 6172 00 0a 00 14"),
    (receive.CancelReceive("q", "r", correlation=7), "84 1851 07 6171 6172"),
    (
        receive.SettleReceived("q", "", "c", 5, 0, "ack", 0, [(1, 2, 3)], correlation=7),
        "8a 1852 07 6171 60 6163 05 00 6361636b 00 81 83010203",
    ),
]
OVERLOADED = errors.Overloaded("full", reason="backlog", retry_after_ms=50)
ANSWERS = [
    (
        responses.welcome(1, 1, "c1", 2, 3, {"max_frame_bytes": 9}),
        Welcome(1, 1, "c1", 2, 3, {"max_frame_bytes": 9}),
        "87 02 01 01 626331 02 03 a1 6f6d61785f6672616d655f6279746573 09",
    ),
    (responses.ok(2), Ok(2, [], memoryview(b"")), "82 03 02"),
    (responses.ok(3, 7, True), Ok(3, [7, True], memoryview(b"")), "84 03 03 07 f5"),
    (responses.ok(4, 1, payload=[b"ab", b"c"]), Ok(4, [1], memoryview(b"abc")), "83 03 04 01 | 616263"),
    (
        responses.failed(5, OVERLOADED),
        Failed(5, "overloaded", "full", {"reason": "backlog", "retry_after_ms": 50}),
        "85 04 05 6a6f7665726c6f61646564 6466756c6c a2 66726561736f6e 676261636b6c6f67"
        "6e72657472795f61667465725f6d73 1832",
    ),
    (
        responses.deliver(1, 0, [Delivered(9, 1, RUN), Delivered(10, 2, APPENDED)]),
        Deliver(1, 0, [Delivered(9, 1, RUN), Delivered(10, 2, APPENDED)]),
        "85 181f 00 01 00 82 88 09 1864 1906a4 02 03 01 00 05 88 0a 18c8 190708 00 01 02 01 03| 7468726565 6f6e65",
    ),
    (
        responses.consumer_gone(1, errors.NotFound("deleted")),
        ConsumerGone(1, "not_found", "deleted"),
        "85 1822 00 01 696e6f745f666f756e64 6764656c65746564",
    ),
]


def one_frame(parts) -> tuple[list[object], memoryview]:
    reader = FrameReader()
    reader.feed(b"".join(parts))
    (found,) = reader.frames()
    return found


def answer(parts) -> Response:
    return parse_response(*one_frame(parts))


def pinned(encoded: str) -> bytes:
    head, _, payload = encoded.replace(" ", "").partition("|")
    size = len(head) // 2
    return (
        (2 + size + len(payload) // 2).to_bytes(4, "big") + size.to_bytes(2, "big") + bytes.fromhex(head + payload)
    )


@pytest.mark.parametrize(("request_", "encoded"), REQUESTS)
def test_requests_match_golden_bytes_and_round_trip(request_, encoded):
    frame = b"".join(encode_frame(request_.head()))
    assert frame.hex(" ") == pinned(encoded).hex(" ")
    assert parse_request(one_frame([frame])[0]) == request_


@pytest.mark.parametrize(("parts", "meaning", "encoded"), ANSWERS)
def test_responses_match_golden_bytes_and_round_trip(parts, meaning, encoded):
    assert b"".join(parts).hex(" ") == pinned(encoded).hex(" ")
    assert answer(parts) == meaning


def test_the_tables_of_this_test_are_complete():
    assert {type(each) for each, _ in REQUESTS} == {each.kind for each in parser.REQUESTS.values()}
    numbers = {
        responses.WELCOME,
        responses.OK,
        responses.LONG_OK,
        responses.ERROR,
        responses.DELIVER,
        responses.CONSUMER_GONE,
    }
    assert not numbers & set(parser.REQUESTS)


U32 = [(-1, False), (0, True), (U32_MAX, True), (U32_MAX + 1, False), (True, False), ("1", False), (1.0, False)]
PARTITION = [(-1, False), (0, True), (I31_MAX, True), (I31_MAX + 1, False), (None, False)]
MS = PARTITION
TEXT = [
    ("", True),
    ("x" * TEXT_CHARACTERS_MAX, True),
    ("x" * (TEXT_CHARACTERS_MAX + 1), False),
    (b"q", False),
    (1, False),
]
MAP = [
    ({}, True),
    ({str(n): n for n in range(SETTINGS_MAX)}, True),
    ({str(n): n for n in range(SETTINGS_MAX + 1)}, False),
]
MAP += [([], False), (None, False)]
KIND = [("topic", True), ("queue", True), ("stream", False), (1, False)]
POSITIONS = [
    ([], True),
    ([[0, 0]] * features.POSITIONS_MAX, True),
    ([[0, 0]] * (features.POSITIONS_MAX + 1), False),
]
POSITIONS += [
    ([[0]], False),
    ([[0, -I63_MAX]], True),
    ([[0, 0], [-1, 0]], False),
    ([[0, -I63_MAX - 1]], False),
    ([[0, I63_MAX]], True),
    ([[0, I63_MAX + 1]], False),
    ([0, 0], False),
]
POSITIONS += [([[0, True]], False), ([[0, "1"]], False), ("ab", False), ([[0, 1], [0, 1, 2]], False)]
RANGES = [
    ([], True),
    ([[1, 2, 2]], True),
    ([[1, 3, 2]], False),
    ([[1, -1, 2]], False),
    ([[1, 2]], False),
    ({}, False),
]
RANGES += [
    ([[1, 2, 3]] * features.SETTLE_RANGES_MAX, True),
    ([[1, 2, 3]] * (features.SETTLE_RANGES_MAX + 1), False),
]
VERSION = [(-1, False), (0, True), (255, True), (256, False)]
OFFSET = [(-1, False), (0, True), (I63_MAX, True), (I63_MAX + 1, False)]
AT = [
    ("start", True),
    ("end", True),
    (0, True),
    (I63_MAX, True),
    (I63_MAX + 1, False),
    (-1, True),
    (-I63_MAX - 1, False),
    ("now", False),
]
AT += [(True, False), (None, False), ([], False)]

TOPICS = [
    ([], True),
    (["t"] * features.JOIN_TOPICS_MAX, True),
    (["t"] * (features.JOIN_TOPICS_MAX + 1), False),
    ([1], False),
    (["x" * (TEXT_CHARACTERS_MAX + 1)], False),
    ("t", False),
]

FIELDS = [
    (
        Hello(correlation=1),
        {"min_version": VERSION, "max_version": VERSION, "client": TEXT, "namespace": TEXT, "options": MAP},
    ),
    (Ping(correlation=1), {"correlation": [(0, False), *U32[2:]]}),
    (Create("queue", "q", {}, correlation=1), {"kind": [*KIND, ("", False)], "name": TEXT, "settings": MAP}),
    (Describe("q", correlation=1), {"name": TEXT}),
    (DescribeAvailable("q", correlation=1), {"name": TEXT}),
    (SubscriptionsAvailable("q", correlation=1), {"name": TEXT}),
    (Describe("q", known=True, correlation=1), {"known": [(True, True), (False, True), (1, False)]}),
    (Delete("q", correlation=1), {"name": TEXT}),
    (Delete("q", topic_id=1, correlation=1), {"topic_id": OFFSET}),
    (ListNames("", correlation=1), {"kind": [*KIND, ("", True)]}),
    (NewProducer(correlation=1), {"correlation": U32[3:]}),
    (Publish("q", 0, correlation=1), {"name": TEXT, "partition": [(-2, False), (-1, True), *PARTITION[1:]]}),
    (Publish("q", 0, wait_ms=0, correlation=1), {"wait_ms": MS}),
    (
        Fetch("t", 0, 0, 0, 0, correlation=1),
        {"name": TEXT, "partition": PARTITION, "offset": OFFSET, "max_bytes": MS, "wait_ms": MS},
    ),
    (Fetch("t", 0, 0, 0, 0, nearest=True, correlation=1), {"nearest": [(True, True), (False, True), (1, False)]}),
    (Lag("t", 0, 0, correlation=1), {"name": TEXT, "partition": PARTITION, "offset": OFFSET}),
    (Locate("t", 0, 0, correlation=1), {"name": TEXT, "partition": PARTITION, "at": AT}),
    (Commit("s", "t", [], correlation=1), {"subscription": TEXT, "name": TEXT, "positions": POSITIONS}),
    (Committed("s", "t", correlation=1), {"subscription": TEXT, "name": TEXT}),
    (
        Consume(1, "q", "", 1, 0, correlation=1),
        {
            "tag": U32,
            "name": TEXT,
            "subscription": TEXT,
            "prefetch": [(0, True), (1, True), *MS[2:]],
            "lease_ms": MS,
        },
    ),
    (
        Settle(1, 0, "ack", 0, [], correlation=1),
        {
            "tag": U32,
            "partition": PARTITION,
            "action": [("ack", True), ("return", True), ("extend", True), ("nack", False), (0, False)],
            "span_ms": MS,
            "ranges": RANGES,
        },
    ),
    (Cancel(1, correlation=1), {"tag": U32}),
    (Subscriptions("t", correlation=1), {"name": TEXT}),
    (
        Join("s", "m", "c", [], 1, correlation=1),
        {"subscription": TEXT, "member": TEXT, "client": TEXT, "topics": TOPICS, "session_ms": MS},
    ),
    (
        Heartbeat("s", "m", 0, 0, 0, correlation=1),
        {"subscription": TEXT, "member": TEXT, "acknowledged": OFFSET, "known": OFFSET, "wait_ms": MS},
    ),
    (Leave("s", "m", correlation=1), {"subscription": TEXT, "member": TEXT}),
    (
        MemberCommit("s", "m", 0, "t", [], correlation=1),
        {"subscription": TEXT, "member": TEXT, "generation": OFFSET, "name": TEXT, "positions": POSITIONS},
    ),
    (Groups(correlation=1), {"correlation": U32[3:]}),
    (DescribeGroup("s", correlation=1), {"subscription": TEXT}),
    (core.DeleteGroup("s", correlation=1), {"name": TEXT}),
    (
        browse.Peek("q", 0, "", "offset", 9, 0, 1, "", "", None, 0, 0, correlation=1),
        {
            "name": TEXT,
            "partition": PARTITION,
            "order": [("delivery", True), ("", False)],
            "priority": [(256, True), (257, False)],
            "offset": OFFSET,
            "limit": [(0, False), (1, True)],
            "state": [("", True), *((state, True) for state in browse.STATES), ("acked", False)],
            "header": TEXT,
            "value": [
                (b"x" * browse.HEADER_VALUE_BYTES_MAX, True),
                (b"x" * (browse.HEADER_VALUE_BYTES_MAX + 1), False),
                ("x", False),
            ],
            "since_ms": OFFSET,
            "until_ms": OFFSET,
        },
    ),
    (
        browse.Pending("q", 0, "", 0, 1, "", 0, correlation=1),
        {"name": TEXT, "offset": OFFSET, "limit": [(0, False), (1, True)], "consumer": TEXT, "idle_ms": OFFSET},
    ),
    (browse.Trace("q", 0, "", 0, correlation=1), {"name": TEXT, "partition": PARTITION, "offset": OFFSET}),
    (
        JoinTransaction("w", 7, 1, {}, correlation=1),
        {"partitions": [({"t": [0, 2]}, True), ({"t": [0, 2, 0]}, False)]},
    ),
    (
        TakeInTransaction("w", 7, 1, "q", 0, "", [], correlation=1),
        {"ranges": [([[1, 2, 3]] * TAKE_RANGES_MAX, True), ([[1, 2, 3]] * (TAKE_RANGES_MAX + 1), False)]},
    ),
]
CASES = [
    pytest.param(request_, field, value, passes, id=f"{type(request_).__name__}-{field}-{value!r:.20}-{passes}")
    for request_, fields in FIELDS
    for field, values in fields.items()
    for value, passes in values
]


@pytest.mark.parametrize(("request_", "field", "value", "passes"), CASES)
def test_each_field_is_held_to_its_type_and_range(request_, field, value, passes):
    names = [name for name, _ in parser.REQUESTS[request_.KIND].checks]
    head = request_.head()
    head[1 + names.index(field)] = value
    if passes:
        assert parse_request(head).head()[0] == request_.KIND
        return
    with pytest.raises(errors.BadRequest, match=f": {field} ") as caught:
        parse_request(head)
    assert caught.value.details == {"field": field}


@pytest.mark.parametrize("request_", [each for each, _ in REQUESTS])
def test_a_field_too_few_or_too_many_is_refused(request_):
    optional = parser.REQUESTS[request_.KIND].optional
    fields = len(parser.REQUESTS[request_.KIND].checks)
    for head in (request_.head()[: fields - optional], [*request_.head(), *[0] * (1 + optional)]):
        with pytest.raises(errors.BadRequest, match=r"fields? \(correlation"):
            parse_request(head)


@pytest.mark.parametrize(
    "head", [[], [0, 1], [2, 1], [255, 1], ["1", 1], [True, 1], [[], 1], [None], [1.0, 1], [{}]]
)
def test_an_unknown_kind_is_refused(head):
    with pytest.raises(errors.BadRequest, match="kind"):
        parse_request(head)


@pytest.mark.parametrize(
    ("head", "correlation"),
    [([5, 7], 7), ([99, U32_MAX, None], U32_MAX), ([5], 0), ([], 0), ([5, "7"], 0), ([5, -1], 0), ([5, True], 0)],
)
def test_the_correlation_of_a_bad_head_is_found_if_there_is_one(head, correlation):
    assert correlation_of(head) == correlation


def test_full_lists_fit_into_a_head_whatever_their_numbers():
    large = I63_MAX
    encode_frame(
        Settle(1, 0, "return", 0, [(large, large, large)] * features.SETTLE_RANGES_MAX, correlation=1).head()
    )
    encode_frame(Commit("s" * 1000, "t" * 1000, [(I31_MAX, large)] * features.POSITIONS_MAX, correlation=1).head())
    positions = [(I31_MAX, large)] * features.POSITIONS_MAX
    encode_frame(MemberCommit("s" * 1000, "m" * 1000, large, "t" * 1000, positions, correlation=1).head())
    run = RecordRun(large, large, True, large, large, b"")
    responses.deliver(U32_MAX, I31_MAX, [Delivered(large, large, run)] * responses.DELIVER_RUNS_MAX)


@pytest.mark.parametrize(
    ("result", "fields"),
    [
        (Empty(), []),
        (Described({"name": "q"}), [{"name": "q"}]),
        (Assigned(7, {"t": [0, 2]}), [7, {"t": [0, 2]}]),
        (Listed([{"name": "q"}, {"name": "r"}]), [[{"name": "q"}, {"name": "r"}]]),
        (ProducerCreated(5, 0), [5, 0]),
        (Published(0, 17, 1700, 0, True), [0, 17, 1700, 0, True]),
        (Published(0, 17, 1700, 0, True, 3, "host:1"), [0, 17, 1700, 0, True, 3, "host:1"]),
        (Fetched(0, 9, 5), [0, 9, 5]),
        (Located(3, 0, 9), [3, 0, 9]),
        (Positions([(0, 5)]), [[[0, 5]]]),
        (Settled(3, [(4, 6)]), [3, [[4, 6]]]),
    ],
)
def test_results_are_typed(result, fields):
    found = answer(responses.ok(1, *fields))
    assert isinstance(found, Ok)
    assert read_result(type(result), found) == result
    with pytest.raises(errors.BadRequest):
        read_result(type(result), Ok(1, [*fields, "more"], memoryview(b"")))
    if fields:
        with pytest.raises(errors.BadRequest):
            read_result(type(result), Ok(1, [None] * len(fields), memoryview(b"")))


def test_oversized_response_uses_the_long_form():
    descriptions = [{"name": f"queue {n}", "settings": {"lease_ms": 30_000}} for n in range(10_000)]
    found = answer(responses.ok(1, descriptions))
    assert isinstance(found, Ok)
    assert read_result(Listed, found) == Listed(descriptions)
    assert found.correlation == 1


def test_an_error_keeps_its_class_and_details():
    found = answer(responses.failed(1, OVERLOADED))
    assert isinstance(found, Failed)
    error = found.error()
    assert type(error) is errors.Overloaded
    assert error.retry_after_s == 0.05
    gone = answer(responses.consumer_gone(1, errors.NotFound("deleted")))
    assert isinstance(gone, ConsumerGone)
    assert type(gone.error()) is errors.NotFound


@pytest.mark.parametrize(
    "details", [{"what": object(), "kept": 1}, {"what": memoryview(b""), "kept": 1}, {"what": {1: 2}, "kept": 1}]
)
def test_details_that_cannot_be_sent_are_left_out(details):
    found = answer(responses.failed(1, errors.BadRequest("no", **details)))
    assert found == Failed(1, "bad_request", "no", {"kept": 1})


def test_an_error_can_always_be_sent():
    long = errors.BadRequest("x" * 100_000 + "\ud800", why="y" * 100_000)
    found = answer(responses.failed(1, long))
    assert isinstance(found, Failed)
    assert found.message == "x" * responses.MESSAGE_CHARACTERS_MAX
    found = answer(responses.failed(1, errors.BadRequest("\ud800", why="\ud800")))
    assert found == Failed(1, "bad_request", "?", {})


ROW = [1, 100, 1700, 0, 1, 1, 0, 3]


@pytest.mark.parametrize(
    "head",
    [
        [],
        [99],
        [responses.OK],
        [responses.OK, "1"],
        [responses.LONG_OK, 1],
        [responses.ERROR, 1, 2, 3, {}],
        [responses.WELCOME, 1],
        [responses.CONSUMER_GONE, 0, 1],
        [responses.DELIVER, 0, 1, 0],
        [responses.DELIVER, 0, "1", 0, []],
        [responses.DELIVER, 0, 1, 0, [ROW[:-1]]],
        [responses.DELIVER, 0, 1, 0, [[*ROW[:-1], 2]]],
        [responses.DELIVER, 0, 1, 0, [[*ROW[:-1], 4]]],
        [responses.DELIVER, 0, 1, 0, [[*ROW[:-1], -3]]],
        [responses.DELIVER, 0, 1, 0, [[1, 100, 1700, -1, 1, 1, 0, 3]]],
    ],
)
def test_client_rejects_malformed_responses(head):
    with pytest.raises(errors.BadRequest):
        parse_response(head, memoryview(b"abc"))


def test_baseline_row_is_valid():
    found = parse_response([responses.DELIVER, 0, 1, 0, [ROW]], memoryview(b"abc"))
    assert found == Deliver(1, 0, [Delivered(1, 1, RecordRun(100, 1700, False, 0, 1, memoryview(b"abc")))])


def test_long_response_must_be_a_list():
    for payload in (b"\x01", b"", b"\x81", b"\xa0"):
        with pytest.raises(errors.BadRequest):
            parse_response([responses.LONG_OK, 1], memoryview(payload))


def test_no_annotation_uses_a_name_that_a_field_hides():
    """From Python 3.14, annotations are evaluated late, and find the class's attributes first."""
    for kind in (layout.kind for layout in parser.REQUESTS.values()):
        statements = ast.parse(inspect.getsource(kind)).body[0].body
        annotations = [each.annotation for each in statements if isinstance(each, ast.AnnAssign)]
        used = {node.id for each in annotations for node in ast.walk(each) if isinstance(node, ast.Name)}
        assert used.isdisjoint(kind.__struct_fields__), kind
