"""Work queues: delivery options, leases and administration."""
