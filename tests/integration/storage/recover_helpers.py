"""What test_recover.py shares with other tests."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from pathlib import Path

import trio

from server.recover import recover


async def run_recover(folder: Path, *merged: Path, dry_run: bool = False):
    work = partial(
        recover,
        folder,
        merged,
        dry_run,
        lambda report: True,
        lambda size: nullcontext(lambda n: None),
        check_peers=False,
    )
    return await trio.to_thread.run_sync(work)


def corrupt(folder: Path, text: bytes) -> None:
    """Flip a bit in every stored copy of `text`."""
    files = [path for path in folder.glob("*/*") if path.is_file() and text in path.read_bytes()]
    assert files
    for path in files:
        path.write_bytes(path.read_bytes().replace(text, bytes([text[0] ^ 1]) + text[1:]))
