"""Simulation of whole brokers with SDK clients."""
