"""Settings, values, paths and exit codes that the CLI, the SDK and the broker's process share."""
