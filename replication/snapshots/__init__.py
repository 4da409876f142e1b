"""Snapshot transfer between nodes.

A leader offers its snapshot to a follower that needs entries which the log no longer has. Begin with
`receiver.py`: the follower requests the state in chunks, and then the entries whose messages are still needed.
`sender.py` answers those requests.
"""
