"""The broker's process: all that `plait serve` does around a node and its gateways.

`main` checks the settings (`startup/`). It then runs one node (`lifecycle`), or a supervisor with a process for
each shard (`shards/`). `gateways`, `console`, `tls`, `archive` and `testing` build those services from the
settings, and give them the files, signals and child processes that the deterministic core may not reach by
itself. `recover` works on the data directory of a stopped broker.

`plait/launcher.py` starts these programs. `plait/config/` stays outside because the CLI uses it too.
"""
