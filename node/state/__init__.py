"""A partition's replicated state machine.

Begin with `machine.py`. Every replica applies the same log entries to its `PartitionState`, so the result must
depend on nothing else. Even the time, called log time, comes from the entries. An entry holds a record batch, or
commands whose handlers are in `commands/`. Each other module is one part of the state, with its snapshot format.

A shared subscription (`shared`, node/delivery/) leases each record to one of several consumers, and a queue has
exactly one. LEVEL_n is a feature level: what needs it is used only once every node of the cluster understands it.
A function that returns `Steps` is a generator that yields between chunks of work.
"""
