"""Replicated logs: many Raft groups on one node, which share its disk and its links to other nodes.

Begin with `group/driver.py`. It runs one replica by connecting the algorithm (`raft`) to the disk (`storage`), the
network (`peers`, `snapshots`) and a state machine (`machine`). All time and I/O come from `runtime`, so that tests
can simulate them.
"""
