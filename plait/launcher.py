"""Starts the server's programs. No other module of `plait` imports the server.

The server's packages are in plait/_server when installed, and in the repository's root in a checkout. Only a
process that runs one of these programs adds that directory to `sys.path`.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from plait.config.settings import Settings
    from plait.wire.recovery import Outcome, Report
    from server.recover import Progress


def serve(settings: Settings) -> int:
    """Run a broker until it gets SIGTERM or SIGINT. Returns the process's exit code."""
    _use_server_packages()
    import server.main

    return server.main.serve(settings)


def recover(
    data: Path,
    merged: Sequence[Path],
    dry_run: bool,
    confirm: Callable[[Report], bool],
    progress: Progress,
    *,
    check_peers: bool,
) -> Outcome:
    """Recover the data directory of a stopped broker. Raises RecoveryFailed."""
    _use_server_packages()
    import server.recover

    return server.recover.recover(data, merged, dry_run, confirm, progress, check_peers=check_peers)


def run_raft_bench_node(config_json: str) -> None:
    _use_server_packages()
    import server.raft_bench.main

    server.raft_bench.main.run(config_json)


def _use_server_packages() -> None:
    package = os.path.dirname(os.path.abspath(__file__))
    installed = os.path.join(package, "_server")
    checkout = os.path.dirname(package)
    sys.path.insert(0, installed if os.path.isdir(installed) else checkout)
