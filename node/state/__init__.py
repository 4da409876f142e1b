"""A partition's replicated state machine.

Begin with `machine.py`. Every replica applies the same log entries to its `PartitionState`, so the result must
depend on nothing else. Even the time, called log time, comes from the entries. An entry holds a record batch, or
commands whose handlers are in `commands/`. Each other module is one part of the state, with its snapshot format.
"""
