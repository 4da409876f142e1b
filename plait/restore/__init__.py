"""Loads a backup directory, or a checkpoint of an archive, into a cluster.

The engine runs in `plait restore`, or in a node's child process (`child`), and keeps no state. The cluster records
what has been done, and every step is safe to repeat, so a second run resumes:

- A *marker* says that the whole cluster is being restored, and from which backup (`markers`).
- A queue or topic is *loading* until all of it has arrived.
- A partition's *import* gets the batches first, and then the snapshot, which opens it for clients. Its *origin* is
  the latest checkpoint that has changed it.

`run` has the entry points. They choose a checkpoint (`choice`), open it (`sources`) and resolve the names
(`names`). `restore` then checks everything that it can before its first write, and orders the steps of `loader`.

A `standby` imports the batches of each checkpoint, and the snapshots only at its promotion. An import cannot go
back, so `survey` finds the queues and topics that have to be loaded again for another checkpoint. `merge` adds
restored messages to a live queue.
"""
