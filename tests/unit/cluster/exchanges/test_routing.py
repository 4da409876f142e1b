import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.exchanges import matchers
from cluster.exchanges.routing import route
from cluster.exchanges.table import Exchanges
from cluster.model.definition_commands import Bind, DeclareExchange, DeleteExchange, Unbind
from replication.machine.interface import run_steps


class Topology:
    def __init__(self):
        self.table = Exchanges()

    def declare(self, name, kind, arguments=None):
        self.table.declare(DeclareExchange("/", name, kind, True, False, False, arguments or {}, 0))

    def bind(self, source, destination, key="", arguments=None, to="queue"):
        self.table.bind(Bind("/", source, to, destination, key, arguments or {}, 0))

    def route(self, name, *keys, **headers):
        return route(self.table, self.table.find("/", name), keys or [""], headers).destinations


def words_match(pattern, words):
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(words_match(pattern[1:], words[skip:]) for skip in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and words_match(pattern[1:], words[1:])


KEYS = st.lists(st.sampled_from(["a", "b", "", "*", "#"]), max_size=4).map(".".join)


@settings(max_examples=150, deadline=None)
@given(st.lists(st.tuples(KEYS, KEYS), max_size=12))
def test_topic_matching_agrees_with_the_definition_while_bindings_change(steps):
    topology, bound = Topology(), set()
    for pattern, key in steps + steps[::2]:
        if pattern in bound:
            topology.table.unbind(Unbind("/", "amq.topic", "queue", pattern, pattern, {}, 0))
        else:
            topology.bind("amq.topic", pattern, pattern)
        bound ^= {pattern}
        words = key.split(".") if key else []
        expected = {each for each in bound if words_match(each.split(".") if each else [], words)}
        assert set(topology.route("amq.topic", key)) == expected


def test_topic_matching_work_is_bounded(monkeypatch):
    visits = []
    activate = matchers._activate
    monkeypatch.setattr(matchers, "_activate", lambda *arguments: (visits.append(1), activate(*arguments)))
    topology = Topology()
    for number in range(2_000):
        topology.bind("amq.topic", f"q{number}", f"user.{number}.#")
    assert list(topology.route("amq.topic", "user.7.login")) == ["q7"]
    assert len(visits) < 20
    topology.bind("amq.topic", "never", "#.a." * 60 + "b")
    assert not topology.route("amq.topic", ".".join("a" * 120))
    assert len(visits) < 3 * 120 * 121


@pytest.mark.parametrize(
    ("arguments", "matches"),
    [
        ({}, True),
        ({"x-match": "any"}, False),
        ({"n": 1, "yes": True, "text": "é"}, True),
        ({"n": 1, "text": "e"}, False),
        ({"x-match": "any", "n": 1, "text": "e"}, True),
        ({"n": None}, True),
        ({"missing": None}, False),
        ({"x-other": "ignored"}, True),
        ({"x-match": "all-with-x", "x-other": "v"}, False),
    ],
)
def test_headers_matching(arguments, matches):
    topology = Topology()
    topology.bind("amq.headers", "q", arguments=arguments)
    assert bool(topology.route("amq.headers", n=b"1", yes=b"true", text="é".encode())) == matches


def test_cycles_end_and_each_exchange_falls_back_to_its_own_alternate():
    topology = Topology()
    topology.declare("a", "direct", {"alternate-exchange": "missing"})
    topology.declare("b", "direct", {"alternate-exchange": "c"})
    topology.declare("c", "x-delayed-message", {"alternate-exchange": "a", "x-delayed-type": "fanout"})
    for source, destination, key in (("a", "b", "loop"), ("b", "a", "loop"), ("a", "b", "lost")):
        topology.bind(source, destination, key, to="exchange")
    for source, queue in (("a", "q"), ("b", "q"), ("c", "fallback")):
        topology.bind(source, queue, "loop")
    assert topology.route("a", "loop") == {"q": False}
    assert topology.route("a", "lost") == {"fallback": True}
    assert topology.route("a", "other") == {}


def test_an_exchange_that_is_declared_again_matches_by_its_new_type():
    topology = Topology()
    for kind, expected in (("direct", []), ("topic", ["q"])):
        topology.declare("x", kind)
        topology.bind("x", "q", "#")
        assert list(topology.route("x", "key")) == expected
        topology.table.delete(DeleteExchange("/", "x", False, 0))


def hashing(weights, arguments=None):
    topology = Topology()
    topology.declare("x", "x-consistent-hash", arguments)
    for queue, weight in zip("abcdefgh", weights, strict=False):
        topology.bind("x", queue, weight)
    return topology


def test_consistent_hash_picks_the_queues_that_rabbitmq_picked():
    topology = hashing("1213")
    topology.bind("x", "a", "50")  # not its first binding
    restored = Topology()
    run_steps(restored.table.load(*topology.table.to_snapshot()))
    for each in (topology, restored):
        picked = "".join(queue for size in range(40) for queue in each.route("x", "k" * size, "cc"))
        assert picked == "ddbdcdddcbddaddccdcddddaabbabdbbacddddbc"


def test_a_new_hash_binding_takes_its_share_and_moves_no_other_key():
    topology, keys = hashing("111"), [str(number) for number in range(1_000)]
    before = [topology.route("x", key) for key in keys]
    topology.bind("x", "new", "1")
    moved = [after for key, was in zip(keys, before, strict=True) if (after := topology.route("x", key)) != was]
    assert 200 < len(moved) < 300
    assert all(list(each) == ["new"] for each in moved)
    topology.table.unbind(Unbind("/", "x", "queue", "new", "1", {}, 0))
    assert [topology.route("x", key) for key in keys] == before


@given(st.binary(max_size=40), st.sampled_from(["message_id", "timestamp"]))
def test_malformed_properties_still_select_one_queue(encoded, name):
    assert len(hashing("12", {"hash-property": name}).route("x", **{"amqp.properties": encoded})) == 1
