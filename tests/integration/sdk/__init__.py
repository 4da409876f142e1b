"""The Python SDK, its worker and its pytest plugin."""
