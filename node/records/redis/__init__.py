"""The IDs of Redis stream entries.

Begin with `stream_ids.py`, which says how a batch stores its IDs. `entry_cache.py` keeps decoded entries.
"""
