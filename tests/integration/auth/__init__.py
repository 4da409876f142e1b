"""Logins, permissions, TLS and cluster secrets."""
