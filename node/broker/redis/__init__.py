"""The operations that only Redis clients use."""
