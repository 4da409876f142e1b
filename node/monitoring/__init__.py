"""Health checks, cluster status and metrics.

All three are computed on demand from the node's state. Begin with health.py for /healthz and /readyz, status.py
for `plait cluster status`, or collector.py for /metrics. resource_monitor.py samples memory and disk space for
admission control.
"""
