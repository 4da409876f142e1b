"""Loads a backup directory, or a checkpoint (one incremental backup) of an archive, into a cluster.

The engine runs in `plait restore`, or in a node's child process (`child`), and keeps no state. The cluster records
what has been done, and every step is safe to repeat, so a second run resumes:

- A *marker* says that the whole cluster is being restored, and from which backup (`markers`).
- A queue or topic is *loading* until all of it has arrived.
- A partition's *import* receives the message batches first, and then a snapshot of the partition's state. The
  snapshot opens the partition for clients. The import's *origin* is the latest checkpoint that has changed it.

The modules:

- `run` has the entry points. They choose a checkpoint (`choice`), open it (`sources`) and resolve the names
  (`names`).
- `restore` checks everything that it can before its first write, and then orders the steps of `loader`.
- `standby` keeps a cluster following an archive. It imports the batches of each new checkpoint, and the snapshots
  only when the cluster is promoted.
- `survey` finds the queues and topics that must be loaded again for another checkpoint, because an import cannot
  go back.
- `merge` adds restored messages to a live queue.
"""
