"""`plait bench`. `single` is the command itself, and `cluster` and `raft` are its subcommands."""
