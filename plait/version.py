"""The Plait version number."""

__version__ = "0.6.0"
