"""This node's Raft groups: leader tracking, leadership transfer and replica reassignment.

Begin with registry.py, which opens and deletes replicas. preferred_leader.py and controlled_shutdown.py transfer
leaderships, and reassignment.py changes a group's members. Nodes tell each other what they lead
(announcements.py), how full their disks are (disk_alarms.py) and which nodes they reach (outages.py).
"""
