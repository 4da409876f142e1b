"""Incremental backups in a directory or object store. Imports neither the server nor the SDK.

An archive consists of packs and checkpoints (`format`). No stored object is ever changed.

- A *pack* holds many compressed *blobs*. An *extent* is a blob with the messages of one range of offsets.
- A *checkpoint* is one numbered backup. Its *index* names the blobs of each Raft group's state, and its extents.

A *tiered* topic keeps its old records only in the archive. Its state divides them into *spans*, and each span
names a blob that lists the span's extents.

The `archiver` repeats these steps. The `writer` runs the first five.

1. Take a consistent `cut` of the cluster.
2. Ask the cluster whether the archive's last checkpoint is its own (`history`). Stop if it is not.
3. Copy what has changed since that checkpoint (`copier`, `packs`).
4. Prepare an *offer* of new or merged spans for each tiered partition (`tiers/offers`).
5. Store the checkpoint, confirm it to the cluster, and then commit the offers.
6. Do a bounded amount of `upkeep`: delete what has expired, and look for damage.

Only `upkeep/deletion` decides what is deleted. Restores and the nodes read through `reader`.
"""
