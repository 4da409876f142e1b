"""Node process of the Raft benchmark: python -m plait.tools.bench.raft.node CONFIG_JSON."""

import sys

from plait import launcher

if __name__ == "__main__":
    launcher.run_raft_bench_node(sys.argv[1])
