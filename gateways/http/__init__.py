"""HTTP gateway for health checks and metrics."""
