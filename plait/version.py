"""The Plait version number."""

__version__ = "0.2.0"
