"""Exchanges and bindings, the messages routed through them, and direct replies."""
