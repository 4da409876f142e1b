"""scripts/compare --slow-hosts. See docs/reference/benchmark-method.md."""
