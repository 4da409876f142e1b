"""Transport between the nodes of a cluster."""
