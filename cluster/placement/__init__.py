"""Replica placement, rebalancing and leader lookup."""
