"""The growth check passes linear work and fails a planted quadratic step."""

import pytest

from tests.growth.main import has_grown, measure

QUADRATIC = """
from node.coordinator.offsets import OffsetStore
apply = OffsetStore.apply_command

def apply_and_visit_all(store, *arguments):
    for _ in range(1_000):  # makes up for the small sizes, of which each coordinator holds a part
        [len(each) for each in store._topics.values()]
    return apply(store, *arguments)

OffsetStore.apply_command = apply_and_visit_all
"""


@pytest.mark.verify
@pytest.mark.parametrize("prelude", ["", QUADRATIC], ids=["unchanged", "quadratic"])
def test_only_a_quadratic_step_fails_the_check(prelude):
    (small,), (large,) = (measure("closed_subscriptions", share, prelude)[1].values() for share in (0.004, 0.04))
    assert has_grown(small, large) == bool(prelude), (small, large)
