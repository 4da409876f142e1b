"""The replicated state of a topic partition as a Redis stream.

Begin with `stream.py`, which presents the partition's records as stream entries. `stream_groups.py` has the
consumer groups, and `pending_entries.py` their unacknowledged entries.
"""
