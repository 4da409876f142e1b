"""The operating systems on which a broker can run."""

from __future__ import annotations

import sys


def unsupported_platform() -> str:
    """Return why a broker cannot run on this operating system, or "" if it can."""
    if sys.platform == "win32":
        return "the broker does not run on Windows; run it in WSL or Docker, and connect to it from Windows"
    return ""
