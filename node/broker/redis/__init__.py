"""The operations that only Redis clients use.

A Redis stream is a topic with one partition (`streams`, `stream_groups`). Begin with `keys`, which creates,
expires and deletes those topics. `strings` have their own Raft group. `pubsub` stores nothing, and sends each
message to the nodes that have announced an `interest` in it.
"""
