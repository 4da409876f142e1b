"""How a broker and its clients are configured. The CLI, the SDK and the broker's process share it.

Begin with `settings`, which declares every setting of `plait serve` once, and derives its flag, variable, TOML key
and help. `values` parses sizes and durations. `data_directory` and `removed_marker` name files of a broker's host.
"""
