"""Removal of records by age, size and compaction.

The leader decides what to remove and replicates that as commands. Each replica then frees its own disk space.
Begin with `topic_retention.py`. `forecast.py` only counts what a change of settings would remove.

"Log time" is the leader's clock as stored in log entries. Records below `state.tier.end` are only in the archive,
an object store, in ranges called spans. LEVEL_n is a feature level: what needs it is used only once every node of
the cluster understands it.
"""
