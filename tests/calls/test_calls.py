"""No request path may become more expensive unnoticed. `python -m tests.calls --functions` shows why it did."""

import pytest

from tests.calls.cluster import running_cluster
from tests.calls.measure import measure
from tests.calls.paths import PATHS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("calls"), nodes=1) as running:
        yield running


@pytest.mark.parametrize("path", PATHS.values(), ids=PATHS)
def test_calls_per_request_stay_below_the_cap(cluster, path):
    cost = measure(cluster, path, rounds=1)
    assert 0 < cost.calls <= path.calls_max
    assert cost.tasks <= path.tasks_max
