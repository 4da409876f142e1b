"""The Raft consensus algorithm, without I/O.

Begin with `core.py`, which holds one replica's state. Its caller passes in messages and the time, and takes out
the work to do (`output.py`). The rules are in `elections.py`, `leader.py` and `follower.py`.
"""
