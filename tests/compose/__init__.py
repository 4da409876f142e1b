"""The Python half of scripts/compose-check."""
