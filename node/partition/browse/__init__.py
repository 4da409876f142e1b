"""Peek, pending leases and message trace, which consume nothing.

Begin with `browser.py`, which serves the requests. `cursor.py` decides which records a peek reads next, and
`trace.py` reports one message's history.
"""
