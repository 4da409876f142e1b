"""The broker's side of backup and restore."""
