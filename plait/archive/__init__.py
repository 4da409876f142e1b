"""Incremental backups in a directory or object store. Imports neither the server nor the SDK."""
