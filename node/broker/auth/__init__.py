"""Logins, users and their permissions."""
