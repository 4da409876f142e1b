"""Metrics, status and health."""
