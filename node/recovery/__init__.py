"""Offline recovery from a lost quorum or damaged storage."""
