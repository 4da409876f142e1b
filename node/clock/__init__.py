"""The time on which the nodes of a cluster agree."""
