"""Reads of a topic partition by offset or timestamp.

Begin with `fetch.py`, which serves fetches on leaders and followers. `timestamp_search.py` finds the offset for a
time, and `follower_lag.py` sends the readers of a lagging follower back to the leader.
"""
