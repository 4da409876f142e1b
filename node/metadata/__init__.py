"""This node's copy of the cluster metadata (the catalogue), cluster membership and the controller.

Begin with service.py, which reads the local copy and sends changes to the catalogue's leader. A node gets its id
(identity.py) when it founds a cluster (bootstrap.py) or joins one (join.py). controller.py runs on the catalogue's
leader and decides where replicas go.
"""
