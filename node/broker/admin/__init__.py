"""Administration of topics, queues and the cluster.

Each module is one service of the broker; begin with `topics`. A typical method waits until this node's copy of the
cluster's metadata is current, and submits a command to the metadata's Raft group. `previews` works out a change
without making it. Rights are checked earlier, in `node/broker/access/`.
"""
