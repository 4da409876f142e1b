"""Limits of queue and topic settings that clients need too."""

DELIVERIES_MAX = 1_000_000
QUANTITY_MAX = 2**60
"""Upper bound for numeric settings that have no specific maximum."""
