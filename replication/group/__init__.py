"""The driver that runs one replica of a Raft group.

Begin with `driver.py`. Its `Group` feeds messages and timers to the Raft core, and applies committed entries to
the state machine. It reaches the disk through `replica_log.py`, and other nodes through `transport.py`.
"""
