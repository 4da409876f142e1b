"""Node process of the Raft benchmark: python -m plait.bench.raft.main CONFIG_JSON.

The node reads JSON requests from stdin and responds on stdout. It exits when stdin closes, so it never outlives
the benchmark.
"""

from __future__ import annotations

import gc
import sys

import msgspec

from plait.bench.harness.run import profiled
from plait.bench.raft.plan import NodeConfig
from plait.config.allocator import reuse_large_buffers
from plait.server import garbage_collection, logging
from plait.server.main import use_server_packages


def main() -> None:
    """Run a node with the broker's allocator and garbage collector settings."""
    config = msgspec.json.decode(sys.argv[1], type=NodeConfig)
    gc.disable()
    use_server_packages()
    reuse_large_buffers()
    logging.configure("console", "warning")
    with profiled(config.profile):
        # Imported late, because the node needs the import path that `use_server_packages` has set.
        import trio

        from plait.bench.raft.node import serve

        garbage_collection.enable()
        trio.run(serve, config)


if __name__ == "__main__":
    main()
