"""The node process of `plait bench raft`, which `plait/tools/bench/raft/` starts and measures."""
