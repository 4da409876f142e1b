"""Redis strings: one Raft group whose log holds the values, with an index in memory."""
