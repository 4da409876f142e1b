"""Redis strings: one Raft group whose log holds the values, with an index in memory.

Begin with operations.py, which defines the requests. replica.py replicates them, and state.py applies them.
index.py holds small values itself, and the log offsets of large ones.
"""
