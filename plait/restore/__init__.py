"""Loads a backup directory or a checkpoint into a cluster."""
