"""Reads of a topic partition by offset or timestamp.

Begin with `fetch.py`, which serves fetches on leaders and followers. `timestamp_search.py` finds the offset for a
time, and `follower_lag.py` sends the readers of a lagging follower back to the leader.

"Log time" is the leader's clock as stored in log entries. Records below `state.tier.end` are only in the archive,
an object store, in ranges called spans. LEVEL_n is a feature level: what needs it is used only once every node of
the cluster understands it.
"""
