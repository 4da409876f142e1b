"""Partition commands, each declared with its handler. See declaration.py."""
