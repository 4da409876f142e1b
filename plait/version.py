"""The Plait version number."""

__version__ = "0.3.0"
