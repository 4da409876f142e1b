"""RPCs for Redis streams and strings."""
