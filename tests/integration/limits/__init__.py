"""Backpressure, limits, scale and bad input."""
