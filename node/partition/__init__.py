"""The partition actor: a replica, its leader role, and their request handlers and background tasks.

Every partition of a topic or queue is a Raft group. Begin with `actor.py`, which is one replica: it applies
committed log entries to the state in node/state/. While it leads, `leader.py` handles its requests. `publish.py`
admits batches, node/dispatch/ assigns records to consumers, and `proposal_queue.py` proposes both to Raft.

A "turn" is one pass over the actor's mailbox. "Log time" is the leader's clock as stored in each log entry, so
that all replicas see the same time. The "catalogue" is the cluster's metadata; a node's copy of it can be stale.
"""
