"""Export of a partition and its import into an empty one.

Begin with `saved_state.py`, which captures a replica's snapshot and reads the batches that it refers to.
A backup stores those as pages, and `importer.py` writes such pages into a new partition's log.

Records below `state.tier.end` are only in the archive, an object store, in ranges called spans.
"""
