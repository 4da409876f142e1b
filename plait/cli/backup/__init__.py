"""What `plait backup` and `plait restore` share, and the backup of a cluster below feature level 8."""
