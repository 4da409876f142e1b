"""Replicated state of the transaction coordinator."""
