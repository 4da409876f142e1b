"""Peek, pending leases and message trace, which consume nothing."""
