"""Routing of publishes, consumers and RPCs to the local or remote leader."""
