"""The time on which the nodes of a cluster agree.

A wrong system clock would delete messages by age too early. So monitor.py compares the nodes' clocks, agreement.py
chooses the majority's time, and the node reads that from cluster_clock.py. After a large jump forward, deletion by
age pauses for a *grace period*. Begin with monitor.py.
"""
