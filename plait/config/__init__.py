"""Broker settings and process configuration."""
