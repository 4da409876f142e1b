"""Deterministic simulation of whole nodes: fault plans, clusters and checkers."""
