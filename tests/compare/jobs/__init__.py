"""Compares whole job stacks: a library, its worker and its broker."""
