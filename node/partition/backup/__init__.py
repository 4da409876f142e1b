"""Export of a partition and its import into an empty one.

Begin with `saved_state.py`, which captures a replica's snapshot and reads the batches that it refers to.
`exporter.py` serves those as pages, and `importer.py` writes such pages into a new partition's log.

"Log time" is the leader's clock as stored in log entries. Records below `state.tier.end` are only in the archive,
an object store, in ranges called spans. LEVEL_n is a feature level: what needs it is used only once every node of
the cluster understands it.
"""
