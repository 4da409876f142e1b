"""The replicated state machine interface and its helpers."""
