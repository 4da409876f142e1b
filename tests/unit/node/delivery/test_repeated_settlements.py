"""Which lost leases a repeated settlement may report as settled."""

from node.delivery.history import ACKED
from node.delivery.subscription import SharedSubscription


def test_an_ack_under_another_lease_of_the_request_does_not_count():
    shared = SharedSubscription()
    shared.lease(0, 1, "1.1.1", [(0, 0)], lease_ms=10)
    shared.due(10)
    shared.lease(10, 2, "1.1.1", [(0, 1)], lease_ms=10)
    shared.ack(10, [(2, 0, 1)])
    assert shared.history.ranges_of([ACKED], [(1, 0, 0), (2, 1, 1)]) == [(1, 1)]
