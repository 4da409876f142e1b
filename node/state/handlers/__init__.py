"""Handlers of partition commands, grouped by feature."""
