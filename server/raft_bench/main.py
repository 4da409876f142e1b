"""Runs a node of the Raft benchmark.

The node reads JSON requests from stdin and responds on stdout. It exits when stdin closes, so it never outlives
the benchmark.
"""

from __future__ import annotations

import msgspec
import trio

from plait.common.allocator import reuse_large_buffers
from plait.tools.bench.harness.profiling import profiled
from plait.tools.bench.raft.plan import NodeConfig
from server import garbage_collection, logging
from server.raft_bench.node import serve


def run(config_json: str) -> None:
    """Run a node with the broker's allocator and garbage collector settings."""
    config = msgspec.json.decode(config_json, type=NodeConfig)
    reuse_large_buffers()
    logging.configure("console", "warning")
    garbage_collection.enable()
    with profiled(config.profile):
        trio.run(serve, config)
