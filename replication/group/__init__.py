"""The driver that runs one replica of a Raft group."""
