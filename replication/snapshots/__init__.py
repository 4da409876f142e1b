"""Snapshot transfer between nodes."""
