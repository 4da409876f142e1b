"""The requests of the native protocol, each declared with `@request`."""
