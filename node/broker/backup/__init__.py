"""The broker's side of backup and restore.

Begin with `operations`, which dispatches the requests of `plait.wire.backup`. A backup reads a cut: `cuts`
coordinates the nodes, and each keeps its share (`local_cuts`, `states`). A restore writes definitions (`entries`)
and messages (`partitions`). `restores` runs one for the HTTP API.
"""
