"""Actors and the interfaces to time, disk and network."""
