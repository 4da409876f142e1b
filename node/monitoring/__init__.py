"""Health checks, cluster status and metrics."""
