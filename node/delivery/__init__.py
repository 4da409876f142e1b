"""Delivery state of one shared subscription: leases, acknowledgements and expiry. No I/O."""
