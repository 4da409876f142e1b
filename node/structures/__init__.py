"""Range sets, run-length maps and other containers."""
