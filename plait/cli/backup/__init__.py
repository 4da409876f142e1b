"""Backs up a cluster below feature level 8. Begin with `older_cluster`."""
