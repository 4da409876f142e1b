"""What `plait mirror` and a cluster say to each other. All names are catalogue keys."""
