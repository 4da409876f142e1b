"""Keeps the data of test brokers and real ones apart, because the test controls delete data and move time."""

from __future__ import annotations

from pathlib import Path

from plait.config.settings import OFF, Settings, SettingsError

MARKER = "testing"
"""The file that marks a data directory of `--testing`."""


def check_testing(settings: Settings) -> None:
    """Mark a new data directory if `--testing` is set. Raises SettingsError or OSError."""
    folder = Path(settings.data).absolute()
    is_marked = (folder / MARKER).is_file()
    if not settings.testing:
        if settings.testing_definitions:
            raise SettingsError("--testing-definitions needs --testing")
        if is_marked:
            raise SettingsError(f"{folder} was used with --testing; give that flag, or another --data")
        return
    if settings.shards != 1 or settings.http == OFF or settings.console == "off":
        raise SettingsError(
            "--testing needs one shard, and the HTTP API; omit --shards, --http off and --console off"
        )
    if not is_marked:
        # The files node.* hold the identity of a node that has run here.
        if any(folder.glob("node.*")) or any(folder.glob("*/node.*")):
            raise SettingsError(
                f"{folder} was used without --testing, which can delete its data; give another --data"
            )
        folder.mkdir(parents=True, exist_ok=True)
        (folder / MARKER).touch()
