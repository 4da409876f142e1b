"""Decides, on a partition's leader, which consumer gets which record."""
