"""Programs that are a broker's clients. `plait/cli/` parses their arguments and prints their results."""
