"""Finds the hosts that are much slower than their peers, so that leaderships and clients can leave them.

Each host measures its delays (delays.py) and compares them with its peers' (judgement.py). A slow host is *set
aside*: it still replicates, but hands over its leaderships. Begin with monitor.py.
"""
