"""Admission control and backpressure for publishes."""
