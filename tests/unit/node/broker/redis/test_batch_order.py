"""A word is a call: its lane, where `$` is the strings, and `+` if it adds or `-` if it removes."""

import random

import pytest

from node.broker.redis.batch_order import Call, Destination, Effect, Lane, pipeline_stages, transaction_stages
from replication.runtime.promise import Promise

EFFECTS = {"+": Effect.ADDS, "-": Effect.REMOVES, "": Effect.OTHER}


def stages(text, is_transaction):
    """Return each stage as a list of its lanes' positions."""
    words = text.split()
    lanes = {}
    for position, word in enumerate(words):
        destination = Destination.STRINGS if word[0] == "$" else Destination.STREAM
        lane = lanes.setdefault(word[0], Lane(destination, word[0]))
        lane.add(Call(position, EFFECTS[word[1:]], word, Promise()))
    if is_transaction:
        planned = transaction_stages(list(lanes.values()), len(words))
    else:
        planned = pipeline_stages(list(lanes.values()), len(words), is_end=True)
    return [[[call.position for call in calls] for _, calls in stage] for stage in planned]


@pytest.mark.parametrize(("count", "overlapping"), [(2, 1), (8, 1), (9, 8), (26, 25)])
def test_short_pipeline_and_the_last_command_keep_their_order_across_keys(count, overlapping):
    first, *_ = stages(" ".join(f"{chr(97 + n)}+" for n in range(count)), is_transaction=False)
    assert len(first) == overlapping


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a- b+", [[[1]], [[0]]]),
        ("$+ a+ $+", [[[0, 2]], [[1]]]),
        ("a+ b+ a- a+", [[[1]], [[0, 2, 3]]]),
        ("a+ b- b+ a-", [[[0]], [[1, 2]], [[3]]]),
    ],
)
def test_transaction_adds_first_and_divides_a_lane_only_in_a_cycle(text, expected):
    assert stages(text, is_transaction=True) == expected


@pytest.mark.parametrize("is_transaction", [False, True])
def test_no_removal_runs_before_an_earlier_addition(is_transaction):
    rng = random.Random(0)
    for _ in range(500):
        words = [rng.choice("abc$") + rng.choice(list(EFFECTS)) for _ in range(rng.randint(1, 14))]
        done = []
        for stage in stages(" ".join(words), is_transaction):
            for positions in stage:
                for position in (each for each in positions if words[each].endswith("-")):
                    added = {earlier for earlier in range(position) if words[earlier].endswith("+")}
                    assert added <= {*done, *positions}, words
            done += [position for positions in stage for position in positions]
        assert sorted(done) == list(range(len(words)))
        for lane in "abc$":
            own = [position for position in done if words[position][0] == lane]
            assert own == sorted(own)
