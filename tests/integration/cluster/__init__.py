"""Replication, failover, routing and changes of membership."""
