"""Messages and frameworks across protocols."""
