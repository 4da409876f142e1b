"""A partition's replicated state machine."""
