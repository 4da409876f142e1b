"""Benchmarks of Plait against other brokers, run by scripts/compare."""
