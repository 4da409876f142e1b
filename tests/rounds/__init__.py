"""Counts the sequential round trips between zones and the syncs that each common operation waits for."""
