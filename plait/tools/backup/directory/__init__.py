"""A backup directory: one full copy of a cluster, in five files.

`files` defines, reads and verifies the files. `create` fills them from a snapshot of a running cluster, whose Raft
groups `parts` converts to the stored form. `plait.tools.backup.restore` loads a directory again.
"""
