"""The zones layer: gateway workloads on nodes in three racks, whose clients and leaders move."""
