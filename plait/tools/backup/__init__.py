"""Backups and restores, for the CLI and for the broker's child processes. Imports neither the server nor the SDK.

A backup is a `directory` with one full copy, or a checkpoint of an incremental `archive`. `restore` loads both.
"""
