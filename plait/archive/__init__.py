"""Incremental backups in a directory or object store. Imports neither the server nor the SDK.

An archive has numbered *checkpoints*, and *packs* of *blobs* (`format`). No object is ever changed. A checkpoint's
*index* says which blobs hold each Raft group's state, and which hold its *extents* of messages. The old records of
a tiered topic are only here: its state has *spans*, and each span's blob lists extents.

The `archiver` repeats these steps. The `writer` runs the first five.

1. Take a consistent `cut` of the cluster.
2. Ask the cluster whether the archive's last checkpoint is its own (`history`). Stop if it is not.
3. Copy what has changed since that checkpoint (`copier`, `packs`).
4. Prepare an *offer* of new or merged spans for each tiered partition (`tiers/offers`).
5. Store the checkpoint, confirm it to the cluster, and then commit the offers.
6. Do a bounded amount of `upkeep`: delete what has expired, and look for damage.

Only `upkeep/deletion` decides what is deleted. Restores and the nodes read through `reader`.
"""
