"""A backup directory: one full copy of a cluster, in five files."""
