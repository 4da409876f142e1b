"""One module per workload. Each has SIZE, its full size, and `run(meter, size)`. SCALE_MIN bounds `--scale`."""
