"""Fair queues: tenants take turns, so that the backlog of one does not delay the others."""
