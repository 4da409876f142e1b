"""Node process of the Raft benchmark: python -m plait.bench.raft.main CONFIG_JSON.

The node reads JSON requests from stdin and responds on stdout. It exits when stdin closes, so it never outlives
the benchmark.
"""

from __future__ import annotations

import gc
import sys

import msgspec

from plait.bench.raft.plan import NodeOrders
from plait.config import logging
from plait.serve import _set_up_allocator, _settle_down, _use_server_packages


def main() -> None:
    """Run a node with the broker's allocator and garbage collector settings."""
    orders = msgspec.json.decode(sys.argv[1], type=NodeOrders)
    gc.disable()
    _use_server_packages()
    _set_up_allocator()
    logging.set_up("console", "warning")
    if not orders.profile:
        _run(orders)
        return
    import cProfile

    profile = cProfile.Profile()
    try:
        profile.runcall(_run, orders)
    finally:
        profile.dump_stats(orders.profile)


def _run(orders: NodeOrders) -> None:
    import trio

    from plait.bench.raft.node import serve

    _settle_down()
    trio.run(serve, orders)


if __name__ == "__main__":
    main()
