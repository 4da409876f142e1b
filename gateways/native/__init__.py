"""Gateway for Plait's native protocol."""
