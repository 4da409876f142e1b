"""The subcommands of `plait`."""
