"""`plait backup` and `plait restore`."""
