"""scripts/compare --slow-hosts. See tests/compare/README.md."""
