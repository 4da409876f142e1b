"""Support for `plait backup` and `plait restore`.

`command` has the connection handling and output that both share. The other modules back up a cluster below feature
level 8 (with nodes before version 0.3), which cannot take a consistent snapshot. For that, begin with
`older_cluster`.
"""
