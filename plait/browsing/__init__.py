"""Searches and decodes stored messages for people to read. The HTTP API and the command line share it."""
