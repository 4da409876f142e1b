"""Settings, values, paths and exit codes that the CLI, the SDK and the broker's process share.

Begin with `settings`, which declares every setting of `plait serve` once, and derives its flag, variable, TOML key
and help. `values` parses sizes and durations. The other modules are small, independent helpers.
"""
