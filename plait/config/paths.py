"""Paths as people write them in settings files, variables and `--flag=~/path`, where no shell expands them."""

from __future__ import annotations

import os


def expand_home(path: str) -> str:
    """Expand a leading `~`, unless the path exists as written, where earlier versions stored their data."""
    return path if os.path.lexists(path) else os.path.expanduser(path)
