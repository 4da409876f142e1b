"""Fair queues: tenants take turns, so that the backlog of one does not delay the others.

A tenant is a name that a message carries, such as a customer's id. The leader reads these names from its log into
`tenant_index.py`. `backlogs.py` lists each tenant's available records, and `rotation.py` keeps the order of turns.

Begin with `fair_order.py`, which selects the records. It consults `noisy_tenants.py` on who must miss a turn, and
`overtaking.py` on whether delivery out of order is affordable. None of this state is replicated.

A subscription's `window` stores the states of its unsettled records, from offset `floor` to `end`. Records from
`end` on were never delivered, and have no stored state. A record is "available" if the leader could lease it now.
"""
