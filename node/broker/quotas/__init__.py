"""Quotas of users and namespaces: what a node measures, and how it slows or refuses clients.

Begin with `usage`, which counts connections, stored bytes and `rates`. `admin` sets and lists the limits. Each
session enforces them in `node/broker/access/meter.py`.
"""
