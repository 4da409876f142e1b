"""Damaged, missing and recovered data."""
