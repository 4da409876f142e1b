"""Export of a partition and its import into an empty one."""
