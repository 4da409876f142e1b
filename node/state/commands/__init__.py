"""Partition commands, each declared with its handler.

The leader builds a command and writes it to the Raft log. Every replica then runs its handler on its own state.
Begin with `declaration.py`, which explains the `@command` decorator, and then `leases.py`.

"Log time" is the leader's clock as stored in the entry. `state.shared` has the shared subscriptions
(node/delivery/), of which a queue has exactly one. A subscription's `window` stores the states of its unsettled
records, from offset `floor` to `end`. Records from `end` on were never delivered, and have no stored state. An
"outbox" lists the dead letters that have yet to reach their target, and `dropped_now` counts discarded records by
reason. The "catalogue" is the cluster's metadata.
"""
