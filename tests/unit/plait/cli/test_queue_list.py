"""`plait queue list` asks for consumer counts only if followers may have answered."""

import pytest

from plait.cli.commands.resource import _is_replicated
from plait.client.destination import Description


@pytest.mark.parametrize(("replicas", "expected"), [([], False), ([12], False), ([1, 2, 3], True)])
def test_a_queue_is_replicated_if_it_has_several_replicas(replicas, expected):
    details = {"partitions_detail": [{"partition": 0, "replicas": replicas}]}
    assert _is_replicated(Description("jobs", "queue", 1, {}, details)) is expected
