"""The partition actor: a replica, its leader role, and their request handlers and background tasks.

Every partition of a topic or queue is a Raft group. Begin with `actor.py`, which is one replica: it applies
committed log entries to the state in node/state/. While it leads, `leader.py` handles its requests. `publish.py`
admits batches, node/dispatch/ assigns records to consumers, and `proposal_queue.py` proposes both to Raft.

A "turn" is one pass over the actor's mailbox. "Log time" is the leader's clock as stored in each log entry, so
that all replicas see the same time. The "catalogue" is the cluster's metadata; a node's copy of it can be stale.

LEVEL_n is a feature level: what needs it is used only once every node of the cluster understands it.

A shared subscription (`shared`) leases each record to one of several consumers. A queue has exactly one, whose
name, QUEUE_SUBSCRIPTION, is empty. A subscription's `window` stores the states of its unsettled records, from
offset `floor` to `end`. Records from `end` on were never delivered, and have no stored state. The "outbox" lists
the dead letters that have yet to reach their target. `state.tier` says which old records are only in the archive,
an object store.
"""
