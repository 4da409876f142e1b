"""The `plait` command-line interface."""
