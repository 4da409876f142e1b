"""Quotas of users and namespaces: what a node measures, and how it slows or refuses clients."""
