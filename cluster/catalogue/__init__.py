"""The replicated cluster metadata and its state machine."""
