"""How subscription requests map to broker calls and responses."""

from __future__ import annotations

from node.broker import SubscriptionInfo
from node.coordinator.seek_watchers import Position as Where
from plait.wire.native import responses
from plait.wire.native.requests import core
from plait.wire.native.requests.subscriptions import FetchMatching, Position, Seek, Subscribe, Unsubscribe
from plait.wire.native.responses import Ok
from tests.unit.gateways.native.scripted import Talk


def in_namespace(**answers: object) -> Talk:
    talk = Talk(hello=False)
    talk.broker.answers = {f"subscriptions.{name}": answer for name, answer in answers.items()}
    talk.say(core.Hello(namespace="ns", correlation=1))
    return talk


def test_namespace_is_added_and_stripped() -> None:
    made = SubscriptionInfo("ns.s", "shared", settings={"dead_letter": "ns.d"})
    talk = in_namespace(subscribe=made, unsubscribe=None, seek=[(0, 5)], position=Where(3, [(0, 5)]))
    assert talk.say(
        Subscribe("t", "s", {"dead_letter": "d"}, correlation=2),
        Unsubscribe("t", "s", True, correlation=3),
        Seek("t", "s", False, -1, "end", -1, correlation=4),
        Seek("t", "s", True, 2, "beginning", 17, correlation=5),
        Position("s", "t", -1, 0, correlation=6),
    ) == [
        Ok(2, [{"subscription": "s", "kind": "shared", "settings": {"dead_letter": "d"}}], memoryview(b"")),
        Ok(3, [], memoryview(b"")),
        Ok(4, [[[0, 5]]], memoryview(b"")),
        Ok(5, [[[0, 5]]], memoryview(b"")),
        Ok(6, [3, [[0, 5]]], memoryview(b"")),
    ]
    assert [each.arguments for each in talk.broker.asked] == [
        ("ns.t", "ns.s", {"dead_letter": "ns.d"}),
        ("ns.t", "ns.s", True, "refuse"),
        ("ns.t", "ns.s", False, -1, "end", None),
        ("ns.t", "ns.s", True, 2, "beginning", 17),
        ("ns.t", "ns.s", -1, 0),
    ]


def test_a_shared_subscription_is_consumed_by_its_full_name() -> None:
    talk = in_namespace()
    talk.say(core.Consume(1, "t", "s", 5, 0, correlation=2), core.Consume(2, "q", "", 5, 0, correlation=3))
    assert [each.arguments[:2] for each in talk.broker.calls("attach")] == [("ns.t", "ns.s"), ("ns.q", "")]


def test_invalid_filter_is_rejected() -> None:
    talk = in_namespace()
    (refused,) = talk.say(FetchMatching("t", 0, 0, 1, 1, False, {"regex": "a"}, correlation=2))
    assert isinstance(refused, responses.Failed)
    assert refused.code == "setting_invalid"
    assert talk.broker.asked == []
