"""The record headers that the broker interprets: delivery options, dead letters and routing."""
