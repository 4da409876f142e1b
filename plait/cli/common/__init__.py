"""Options, output and connection handling shared by the commands."""
