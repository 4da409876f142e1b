"""The `plait bench` benchmarks."""
