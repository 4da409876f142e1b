"""Automated style and documentation checks."""
