"""Admission control and backpressure for publishes.

Begin with `partition.py`, which checks a publish against a partition's `limits.py` and returns one of
`outcomes.py`. The other modules each track one resource, such as bytes in flight, publish rates or disk space.
"""
